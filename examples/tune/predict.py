"""Loads and applies a model. The champion is evaluated with the copy of this file from its release."""

from pathlib import Path
from typing import Any

import joblib
import numpy as np


def load(model: Path) -> Any:
    return joblib.load(model / "model.joblib")


def predict(model: Path, points: np.ndarray) -> np.ndarray:
    return np.asarray(load(model).predict(points))
