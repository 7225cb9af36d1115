"""Scores a model on the test split, one row per point, so that a gate can compare two models."""

import argparse
import csv
from pathlib import Path

import numpy as np
from predict import predict


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", type=Path, default=Path("out"))
    args = parser.parse_args()

    test = np.load("test/test.npy")
    correct = predict(args.model, test[:, :2]) == test[:, 2]
    with open("rows.csv", "w", newline="", encoding="utf-8") as file:
        rows = csv.writer(file)
        rows.writerow(["example_id", "correct"])
        rows.writerows(enumerate(correct.astype(int)))
    print(f"{correct.sum()} of {len(correct)} test points are classified correctly")


if __name__ == "__main__":
    main()
