"""Reference values for the set metrics of this crate.

    python3 -m venv venv && venv/bin/pip install scikit-learn==1.9.1
    venv/bin/python generate_set_metrics.py > set_metrics.json

Every case carries its inputs, and its values without and with weights. A row's labels are a list
of indices into the case's classes.
"""

import json
from typing import Any, TypeAlias

import numpy as np
import sklearn
from numpy.typing import NDArray
from sklearn import metrics

Array: TypeAlias = NDArray[Any]
Values = dict[str, float]

rng = np.random.default_rng(20240501)
AVERAGES = ["macro", "micro", "weighted"]
RATIOS = {
    "f1": metrics.f1_score,
    "precision": metrics.precision_score,
    "recall": metrics.recall_score,
}
CURVES = {
    "roc_auc": metrics.roc_auc_score,
    "average_precision": metrics.average_precision_score,
}


def ratios(classes: list[str], y: Array, guess: Array, w: Array | None) -> Values:
    """Each average, and each class that occurs in the ground truth."""
    occurring = np.flatnonzero(y.any(axis=0)) if y.ndim == 2 else np.unique(y)
    options = {"sample_weight": w, "zero_division": 0}
    out = {}
    for name, ratio in RATIOS.items():
        for average in AVERAGES:
            out[f"{name}_{average}"] = ratio(y, guess, average=average, **options)
        each = ratio(y, guess, labels=occurring, average=None, **options)
        for k, value in zip(occurring, each, strict=True):
            out[f"{name}:{classes[k]}"] = value
    if y.ndim == 1:
        out["mcc"] = metrics.matthews_corrcoef(y, guess, sample_weight=w)
        out["balanced_accuracy"] = metrics.balanced_accuracy_score(
            y, guess, sample_weight=w
        )
    return out


def ece(outcome: Array, confidence: Array, w: Array | None) -> float:
    """scikit-learn has no ECE. These are the bins of its calibration_curve."""
    w = np.ones(len(outcome)) if w is None else w
    bins = np.searchsorted(np.linspace(0, 1, 11)[1:-1], confidence)
    gaps = np.bincount(bins, weights=w * (outcome - confidence))
    return float(np.abs(gaps).sum() / w.sum())


def weights(n: int) -> Array:
    """Skewed weights, of which the last is 0."""
    return np.append(np.round(rng.lognormal(0, 1, n - 1) + 0.01, 2), 0.0)


def case(name: str, w: Array, both: list[Values], **inputs: object) -> dict[str, Any]:
    values = {"values": both[0], "weighted_values": both[1]}
    return {"name": name, **inputs, "weights": w.tolist(), **values}


def binary(name: str, classes: list[str], share: float, digits: int) -> dict[str, Any]:
    y = (rng.random(80) < share).astype(int)
    score = np.round(1 / (1 + np.exp(-rng.normal(1.5 * y - 0.9, 1.2))), digits)
    guess = (score >= 0.5).astype(int)

    def values(w: Array | None) -> Values:
        out = ratios(classes, y, guess, w) | {"ece": ece(y, score, w)}
        for metric, ratio in RATIOS.items():
            out[metric] = ratio(y, guess, sample_weight=w, zero_division=0)
        for metric, curve in CURVES.items():
            out[metric] = curve(y, score, sample_weight=w)
            out[f"{metric}:{classes[0]}"] = curve(1 - y, -score, sample_weight=w)
        return out

    w = weights(len(y))
    return case(
        name,
        w,
        [values(None), values(w)],
        classes=classes,
        truth=y[:, None].tolist(),
        predicted=guess[:, None].tolist(),
        scores=[[1, score.tolist()]],
    )


def multiclass(name: str, has_unmatched_classes: bool) -> dict[str, Any]:
    classes = ["ant", "bee", "cat", "dog", "unsure"]
    y = rng.choice(4, 90, p=[0.45, 0.3, 0.15, 0.1])
    is_true = np.eye(4, dtype=int)[y]
    votes = np.array([rng.multinomial(20, rng.dirichlet(1 + row)) for row in is_true])
    proba = votes / 20
    guess = proba.argmax(axis=1)
    if has_unmatched_classes:
        guess[guess == 3] = 4

    def values(w: Array | None) -> Values:
        out = ratios(classes, y, guess, w)
        out["ece"] = ece(proba.argmax(axis=1) == y, proba.max(axis=1), w)
        for average in AVERAGES:
            out[f"roc_auc_ovr_{average}"] = metrics.roc_auc_score(
                y, proba, multi_class="ovr", average=average, sample_weight=w
            )
            out[f"average_precision_{average}"] = metrics.average_precision_score(
                y, proba, average=average, sample_weight=w
            )
        for metric, curve in CURVES.items():
            out[f"{metric}:cat"] = curve(y == 2, proba[:, 2], sample_weight=w)
        return out

    w = weights(len(y))
    return case(
        name,
        w,
        [values(None), values(w)],
        classes=classes,
        truth=y[:, None].tolist(),
        predicted=guess[:, None].tolist(),
        scores=list(enumerate(proba.T.tolist())),
    )


def multi_label(name: str, shares: list[float]) -> dict[str, Any]:
    classes = ["art", "law", "news", "sport"]
    y = (rng.random((70, 4)) < shares).astype(int)
    score = np.round(1 / (1 + np.exp(-rng.normal(2 * y - 1.2, 1.2))), 2)
    guess = (score >= 0.5) * y.any(axis=0).astype(int)
    # ROC AUC is undefined for a class that no row or every row has.
    curves = list(CURVES) if 0 < min(shares) <= max(shares) < 1 else list(CURVES)[1:]

    def values(w: Array | None) -> Values:
        return ratios(classes, y, guess, w) | {
            f"{metric}_{mean}": CURVES[metric](y, score, average=mean, sample_weight=w)
            for metric in curves
            for mean in AVERAGES
        }

    w = weights(len(y))
    return case(
        name,
        w,
        [values(None), values(w)],
        classes=classes,
        multi_label=True,
        truth=[np.flatnonzero(row).tolist() for row in y],
        predicted=[np.flatnonzero(row).tolist() for row in guess],
        scores=list(enumerate(score.T.tolist())),
    )


def regression(name: str, offset: float, noise: float) -> dict[str, Any]:
    y = np.round(offset + rng.lognormal(0, 1, 50), 3)
    guess = np.round(y + rng.normal(0.1, noise, len(y)), 3)

    def values(w: Array | None) -> Values:
        return {
            "rmse": metrics.root_mean_squared_error(y, guess, sample_weight=w),
            "r2": metrics.r2_score(y, guess, sample_weight=w),
        }

    w = weights(len(y))
    numbers = [y.tolist(), guess.tolist()]
    return case(name, w, [values(None), values(w)], numbers=numbers)


cases = [
    binary("balanced", ["0", "1"], 0.5, 4),
    binary("rare positives and tied scores", ["0", "1"], 0.12, 1),
    binary("signs as labels", ["-1", "1"], 0.7, 2),
    multiclass("four classes", False),
    multiclass("one class never predicted and one never true", True),
    multi_label("multi-label", [0.5, 0.3, 0.2, 0.1]),
    multi_label("labels of no row and of every row", [0.4, 0.0, 1.0, 0.2]),
    regression("regression", 0, 0.5),
    regression("far from 0 and worse than the mean", 1e8, 5),
]
versions = {"scikit-learn": sklearn.__version__, "numpy": np.__version__}
print(json.dumps({"versions": versions, "cases": cases}, allow_nan=False))
