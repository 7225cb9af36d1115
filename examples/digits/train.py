"""Trains one of three classifiers of handwritten digits."""

import argparse
import json
import os
from pathlib import Path

import joblib
import numpy as np
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import MinMaxScaler
from sklearn.svm import SVC


def report(step: int, **metrics: float) -> None:
    """Writes a point of each metric to where Runyard looks for them, if it runs us."""
    path = os.environ.get("RUNYARD_METRICS")
    if not path:
        return
    with open(path, "a", encoding="utf-8") as file:
        file.write(json.dumps({"step": step, **metrics}) + "\n")


def svc(c: float, gamma: float):
    return make_pipeline(MinMaxScaler(), SVC(C=c, gamma=gamma))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", choices=["logistic", "starved", "svc"], default="logistic")
    parser.add_argument("--data", type=Path, default=Path("data"))
    parser.add_argument("--out", type=Path, default=Path("out"))
    args = parser.parse_args()

    pixels = np.load(args.data / "train_pixels.npy")
    labels = np.load(args.data / "train_labels.npy")
    if args.model == "starved":
        pixels, labels = pixels[::50], labels[::50]
    print(f"training `{args.model}` on {len(labels)} examples", flush=True)
    if args.model == "svc":
        model = svc(4.0, 0.06).fit(pixels, labels)
    else:
        model = make_pipeline(MinMaxScaler(), LogisticRegression(C=20 / len(labels), max_iter=400))
        model.fit(pixels, labels)
    accuracy = float(model.score(pixels, labels))
    report(0, train_accuracy=accuracy)
    print(f"accuracy on the training half: {accuracy:.4f}", flush=True)
    args.out.mkdir(parents=True, exist_ok=True)
    joblib.dump(model, args.out / "model.joblib")


if __name__ == "__main__":
    main()
