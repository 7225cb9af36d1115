"""Loads and applies a model. The champion is evaluated with the copy of this file from its release."""

from transformers import Pipeline, pipeline


def load(model: str) -> Pipeline:
    return pipeline("text-classification", model=model)


def predict(model: str, texts: list[str]) -> list[str]:
    classify = load(model)
    return [prediction["label"] for prediction in classify(texts, batch_size=32)]
