"""Serves the ticket classifier: GET /route?text=... returns the team and the model's confidence."""

import os

from fastapi import FastAPI
from predict import load

classify = load(os.environ.get("RUNYARD_MODEL", "out"))
app = FastAPI()


@app.get("/ready")
def ready() -> dict[str, bool]:
    return {"ready": True}


@app.get("/route")
def route(text: str) -> dict[str, str | float]:
    [best] = classify(text, truncation=True)
    return {"team": best["label"], "confidence": best["score"]}
