"""Draws points from three noisy spiral arms, in a training, a validation and a test split."""

from pathlib import Path

import numpy as np

ARMS = 3
TURNS = 1.5
NOISE = 0.04
SPLITS = {"tuning/train.npy": 12_000, "tuning/validation.npy": 2_000, "test/test.npy": 4_000}


def main() -> None:
    random = np.random.default_rng(0)
    for name, count in SPLITS.items():
        arm = random.integers(ARMS, size=count)
        radius = random.uniform(0.1, 1.0, size=count)
        angle = 2 * np.pi * (TURNS * radius + arm / ARMS)
        x = radius * np.cos(angle) + random.normal(0, NOISE, size=count)
        y = radius * np.sin(angle) + random.normal(0, NOISE, size=count)
        Path(name).parent.mkdir(exist_ok=True)
        np.save(name, np.column_stack([x, y, arm]))
        print(f"{name}: {count} points")


if __name__ == "__main__":
    main()
