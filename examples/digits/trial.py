"""One trial of the sweep: cross-validates a support vector machine on the training half, then fits it."""

import argparse
from pathlib import Path

import joblib
import numpy as np
from sklearn.model_selection import StratifiedKFold, cross_val_score
from train import report, svc


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--c", type=float, required=True)
    parser.add_argument("--gamma", type=float, required=True)
    parser.add_argument("--data", type=Path, default=Path("data"))
    parser.add_argument("--out", type=Path, default=Path("out"))
    args = parser.parse_args()

    pixels = np.load(args.data / "train_pixels.npy")
    labels = np.load(args.data / "train_labels.npy")
    model = svc(args.c, args.gamma)
    folds = StratifiedKFold(n_splits=5, shuffle=True, random_state=7)
    accuracy = float(cross_val_score(model, pixels, labels, cv=folds).mean())
    report(0, cv_accuracy=accuracy)
    print(f"C={args.c:.3g} gamma={args.gamma:.3g}: cross-validated accuracy {accuracy:.4f}", flush=True)
    args.out.mkdir(parents=True, exist_ok=True)
    joblib.dump(model.fit(pixels, labels), args.out / "model.joblib")


if __name__ == "__main__":
    main()
