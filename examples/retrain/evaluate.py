"""Writes one row for each test flight, from which the gate computes its metric."""

import os
from pathlib import Path

import pandas as pd
from inputs import labelled_flights
from model import Model

model = Model.load(Path(os.environ["RUNYARD_INPUT_MODEL"]))
flights = labelled_flights().reset_index(drop=True)

predictions = list(map(model.predict, flights["origin"], flights["dest"], flights["distance"]))
results = pd.DataFrame({"y_true": flights["label"], "y_pred": predictions})
results.to_csv("rows.csv", index_label="id")
