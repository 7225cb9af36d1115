"""Writes a model's masks for the test photos to masks.npy."""

import argparse
from pathlib import Path

import joblib
import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray


def patches(photo: NDArray[np.uint8]) -> NDArray[np.float32]:
    """Returns one row per pixel, with the colours of the 3 x 3 pixels around it."""
    padded = np.pad(photo.astype(np.float32) / 64 - 2, [(1, 1), (1, 1), (0, 0)], mode="edge")
    return sliding_window_view(padded, (3, 3, 3)).reshape(-1, 27)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", type=Path)
    network = joblib.load(parser.parse_args().model / "network.joblib")

    photos = np.load("test/field.npz")["photos"]
    np.save("masks.npy", [network.predict(patches(photo)).reshape(photo.shape[:2]) for photo in photos])


if __name__ == "__main__":
    main()
