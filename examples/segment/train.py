"""Trains a small network that classifies each pixel from its neighbourhood."""

import argparse
from pathlib import Path

import joblib
import numpy as np
from predict import patches
from sklearn.neural_network import MLPClassifier


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--augment", choices=["true", "false"], default="true", help="vary the photos' brightness")
    args = parser.parse_args()

    data = np.load("training/field.npz")
    random = np.random.default_rng(0)
    network = MLPClassifier([16], batch_size=512, learning_rate_init=0.01, random_state=0)
    for epoch in range(1, 5):
        photos = data["photos"]
        if args.augment == "true":
            photos = (photos * random.uniform(0.4, 1, (len(photos), 1, 1, 1))).astype(np.uint8)
        network.partial_fit(np.concatenate([patches(photo) for photo in photos]), data["masks"].ravel(), classes=[0, 1, 2])
        print(f"epoch {epoch}: loss {network.loss_:.4f}")

    Path("model").mkdir(exist_ok=True)
    joblib.dump(network, "model/network.joblib")


if __name__ == "__main__":
    main()
