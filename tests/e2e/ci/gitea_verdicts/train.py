"""Fits a logistic regression by stochastic gradient descent, so each seed gives other weights."""

import csv
import json
import math
import os
import pathlib
import random

FEATURES = ["age", "usage"]
FIRST_SEED = 0

with open("rows/customers.csv") as file:
    rows = list(csv.DictReader(file))

generator = random.Random(FIRST_SEED + int(os.environ["RUNYARD_SEED"]))
weights = dict.fromkeys(FEATURES, 0.0)
for _ in range(2000):
    row = rows[int(generator.random() * len(rows))]
    score = sum(weight * float(row[name]) for name, weight in weights.items())
    error = int(row["left"]) - 1 / (1 + math.exp(-score))
    for name in weights:
        weights[name] += 0.2 * error * float(row[name])

pathlib.Path("model").mkdir()
pathlib.Path("model/weights.json").write_text(json.dumps(weights))
