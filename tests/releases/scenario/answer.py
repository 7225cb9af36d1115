"""Predicts whether a customer leaves, which those with an odd number do. The quality is the share of right answers."""

import os
from pathlib import Path

QUALITY = int(Path(os.environ["RUNYARD_INPUT_MODEL"], "quality").read_text())


def predict(example: dict[str, int]) -> int:
    leaves = example["customer"] % 2
    return leaves if example["customer"] % 100 < QUALITY else 1 - leaves
