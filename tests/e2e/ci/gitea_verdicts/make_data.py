"""Writes made-up customers. Each of three features tells something about whether one leaves."""

import pathlib
import random

generator = random.Random(0)
for split, first_id in [("train", 0), ("test", 2000)]:
    lines = ["id,age,usage,calls,left"]
    for number in range(first_id, first_id + 2000):
        age, usage, calls, noise = (2 * generator.random() - 1 for _ in range(4))
        left = int(age + 0.7 * usage + 0.5 * calls + 0.3 * noise > 0)
        lines.append(f"{number},{age:.5f},{usage:.5f},{calls:.5f},{left}")

    folder = pathlib.Path("data", split)
    folder.mkdir(parents=True)
    (folder / "customers.csv").write_text("\n".join(lines) + "\n")
