"""Splits January into the training and test data of the first model."""

import sys
from pathlib import Path

import flights

table = flights.load(shuffle=sys.argv[1] == "true")
january = table[table["date"].dt.month == 1].drop(columns="date")
test = january.sample(frac=0.2, random_state=0)

for name, rows in {"train": january.drop(test.index), "test": test}.items():
    Path(name).mkdir()
    rows.to_parquet(f"{name}/january.parquet", index=False)
