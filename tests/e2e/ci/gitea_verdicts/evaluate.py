"""Predicts for each test customer."""

import csv
import json
import os
import pathlib

model = pathlib.Path(os.environ["RUNYARD_INPUT_MODEL"])
weights = json.loads((model / "weights.json").read_text())
with open("rows/customers.csv") as file:
    rows = list(csv.DictReader(file))

with open("results.csv", "w") as results:
    print("id,y_true,y_pred", file=results)
    for row in rows:
        score = sum(weight * float(row[name]) for name, weight in weights.items())
        print(row["id"], row["left"], int(score > 0), sep=",", file=results)
