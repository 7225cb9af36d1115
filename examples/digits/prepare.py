"""Splits scikit-learn's digits into two halves: one to train on, one to be judged by."""

import argparse
import json
from pathlib import Path

import numpy as np
from sklearn.datasets import load_digits
from sklearn.model_selection import train_test_split


def halves() -> dict:
    """Returns the IDs, raw pixels and labels of the `train` and the `test` half."""
    digits = load_digits()
    ids = np.arange(len(digits.target))
    train, test = train_test_split(ids, test_size=0.5, random_state=7, stratify=digits.target)
    return {
        name: (part, digits.data[part].astype(np.float32), digits.target[part].astype(np.int64))
        for name, part in (("train", np.sort(train)), ("test", np.sort(test)))
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--out", type=Path, default=Path("data"))
    parser.add_argument("--test", type=Path, default=Path("test.jsonl"))
    args = parser.parse_args()

    parts = halves()
    _, pixels, labels = parts["train"]
    args.out.mkdir(parents=True, exist_ok=True)
    # Plain .npy files, so that equal content gives equal bytes and nothing runs anew.
    np.save(args.out / "train_pixels.npy", pixels)
    np.save(args.out / "train_labels.npy", labels)
    with args.test.open("w", encoding="utf-8") as file:
        for id_, image, label in zip(*parts["test"]):
            example = {"id": int(id_), "pixels": image.tolist(), "label": int(label)}
            file.write(json.dumps(example) + "\n")
    for name, (ids, _, _) in parts.items():
        print(f"{name}: {len(ids)} examples", flush=True)


if __name__ == "__main__":
    main()
