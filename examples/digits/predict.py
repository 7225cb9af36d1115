"""Loads and applies a model. The champion is evaluated with the copy of this file from its release."""

from pathlib import Path

import joblib
import numpy as np


def predict(model: Path, pixels: np.ndarray) -> np.ndarray:
    return np.asarray(joblib.load(model / "model.joblib").predict(pixels))
