"""A FastAPI server that fails in the way that its model's file `behaviour` names."""

import asyncio
import json
import os
from pathlib import Path

import uvicorn
from fastapi import FastAPI, HTTPException, WebSocket
from fastapi.middleware.gzip import GZipMiddleware
from fastapi.responses import StreamingResponse

BEHAVIOUR = Path(os.environ["RUNYARD_MODEL"], "behaviour").read_text()

app = FastAPI()
app.add_middleware(GZipMiddleware, minimum_size=1)


@app.get("/health")
async def health():
    return {}


@app.post("/invocations")
async def invocations():
    if BEHAVIOUR == "raises":
        raise RuntimeError("the model is broken")
    if BEHAVIOUR == "refuses":
        raise HTTPException(400)
    if BEHAVIOUR == "hangs":
        await asyncio.sleep(3600)
    return {"label": "dog" if BEHAVIOUR == "wrong-label" else "cat"}


@app.post("/stream")
async def stream():
    event = {"error": {"message": "the engine failed"}} if BEHAVIOUR == "error-event" else {"label": "cat"}
    return StreamingResponse([f"data: {json.dumps(event)}\n\n", "data: [DONE]\n\n"], media_type="text/event-stream")


@app.websocket("/chat")
async def chat(socket: WebSocket):
    await socket.accept()
    async for message in socket.iter_text():
        if BEHAVIOUR == "raises-in-websocket":
            raise RuntimeError("the model is broken")
        await socket.send_text(message)


uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), access_log=False)
