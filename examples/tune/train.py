"""Trains one network, and reports its validation loss after each epoch."""

import argparse
import json
import os
from pathlib import Path

import joblib
import numpy as np
from sklearn.metrics import log_loss
from sklearn.neural_network import MLPClassifier

EPOCHS = 27


def report(epoch: int, loss: float) -> None:
    """Appends a line to Runyard's metrics file. Early stopping compares trials by `step`."""
    with open(os.environ.get("RUNYARD_METRICS", os.devnull), "a", encoding="utf-8") as metrics:
        print(json.dumps({"step": epoch, "val/loss": loss}), file=metrics)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lr", type=float, default=1e-3)
    parser.add_argument("--width", type=int, default=32)
    parser.add_argument("--layers", type=int, default=2)
    parser.add_argument("--seed", type=int, default=0)
    args = parser.parse_args()

    train, validation = np.load("tuning/train.npy"), np.load("tuning/validation.npy")
    model = MLPClassifier(
        hidden_layer_sizes=[args.width] * args.layers,
        learning_rate_init=args.lr,
        batch_size=32,
        random_state=np.random.RandomState(args.seed),
    )
    for epoch in range(1, EPOCHS + 1):
        model.partial_fit(train[:, :2], train[:, 2], classes=np.unique(train[:, 2]))
        loss = float(log_loss(validation[:, 2], model.predict_proba(validation[:, :2])))
        report(epoch, loss)
    print(f"lr={args.lr:.2g} width={args.width} layers={args.layers}: validation loss {loss:.4f}")
    Path("out").mkdir(exist_ok=True)
    joblib.dump(model, "out/model.joblib")


if __name__ == "__main__":
    main()
