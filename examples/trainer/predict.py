"""Loads and applies a model. The champion is evaluated with the copy of this file from its release."""

from transformers import pipeline


def predict(model: str, texts: list[str]) -> list[str]:
    classify = pipeline("text-classification", model=model)
    return [prediction["label"] for prediction in classify(texts, batch_size=32)]
