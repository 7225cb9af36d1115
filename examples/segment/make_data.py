"""Draws photos of a field, and masks with the classes soil (0), crop (1) and weed (2)."""

from pathlib import Path

import numpy as np
from numpy.typing import NDArray

SIZE = 64
COLOURS = np.array([(0.55, 0.42, 0.30), (0.25, 0.62, 0.25), (0.65, 0.75, 0.30)])


def draw_mask(random: np.random.Generator) -> NDArray[np.uint8]:
    mask = np.zeros((SIZE, SIZE), np.uint8)
    for label, plants, radius, leaves in [(1, 3, 10, 5), (2, random.integers(1, 4), 5, 3)]:
        for _ in range(plants):
            y, x = np.indices(mask.shape) - random.uniform(8, SIZE - 8, (2, 1, 1))
            outline = radius * (1 + 0.35 * np.cos(leaves * np.arctan2(y, x) + random.uniform(0, 2 * np.pi)))
            mask[np.hypot(y, x) < outline] = label
    return mask


def write_split(folder: Path, count: int, dusk_share: float, seed: int) -> None:
    random = np.random.default_rng(seed)
    masks = np.array([draw_mask(random) for _ in range(count)])
    is_dusk = random.random(count) < dusk_share
    light = np.where(is_dusk, 0.5, 1.0) * random.uniform(0.9, 1.1, count)
    photos = COLOURS[masks] * light[:, None, None, None] + random.normal(0, 0.03, (*masks.shape, 3))

    folder.mkdir(exist_ok=True)
    np.savez(folder / "field.npz", photos=(photos.clip(0, 1) * 255).astype(np.uint8), masks=masks, is_dusk=is_dusk)


if __name__ == "__main__":
    write_split(Path("training"), count=40, dusk_share=0, seed=1)
    write_split(Path("test"), count=200, dusk_share=0.2, seed=2)
