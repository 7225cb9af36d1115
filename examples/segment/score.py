"""Scores masks.npy. Writes one row per photo, the mIoU without each group of photos, and pictures for the gate's page."""

import csv
import zlib
from pathlib import Path

import numpy as np
from numpy.typing import NDArray
from PIL import Image
from sklearn.metrics import confusion_matrix

GROUPS = 20
PALETTE = np.array([(45, 45, 55), (0, 158, 115), (255, 170, 0)], np.uint8)


def miou(matrix: NDArray[np.int64]) -> float:
    """Returns the mean intersection over union of the classes that occur in a confusion matrix."""
    both = matrix.diagonal()
    either = matrix.sum(0) + matrix.sum(1) - both
    return float(np.mean(both[either > 0] / either[either > 0]))


def save_picture(name: str, pixels: NDArray[np.uint8]) -> Path:
    path = Path("pictures", f"{name}.png")
    path.parent.mkdir(exist_ok=True)
    Image.fromarray(pixels).save(path)
    return path


def write_table(path: str, rows: list[dict[str, object]]) -> None:
    with open(path, "w", newline="", encoding="utf-8") as file:
        table = csv.DictWriter(file, list(rows[0]))
        table.writeheader()
        table.writerows(rows)


def main() -> None:
    test = dict(np.load("test/field.npz"))
    found = np.load("masks.npy")

    rows: list[dict[str, object]] = []
    matrices = []
    for i, truth in enumerate(test["masks"]):
        matrices.append(confusion_matrix(truth.ravel(), found[i].ravel(), labels=range(len(PALETTE))))
        rows.append(
            {
                "id": i,
                "jackknife_group": zlib.crc32(str(i).encode()) % GROUPS,
                "target_hash": zlib.crc32(truth.tobytes()),
                "light": "dusk" if test["is_dusk"][i] else "day",
                # This only ranks the photos. The gate judges the figure in groups.csv.
                "mIoU": miou(matrices[i]),
                "photo": save_picture(f"{i}-photo", test["photos"][i]),
                "mask": save_picture(f"{i}-mask", PALETTE[found[i]]),
            }
        )
    write_table("rows.csv", rows)

    table = []
    for group in ["none", *range(GROUPS)]:
        rest = [matrix for row, matrix in zip(rows, matrices) if row["jackknife_group"] != group]
        table.append({"without_group": group, "mIoU": miou(np.sum(rest, axis=0))})
    write_table("groups.csv", table)
    print(f"mIoU {table[0]['mIoU']:.4f} on {len(rows)} photos")


if __name__ == "__main__":
    main()
