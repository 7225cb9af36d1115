"""Fits the model."""

from pathlib import Path

import numpy as np
from inputs import labelled_flights
from model import Model

flights = labelled_flights()
routes = flights["origin"] + "-" + flights["dest"]
slope, intercept = np.polyfit(flights["distance"], flights["label"], deg=1)

route_minutes = flights["label"].groupby(routes).mean().to_dict()
Model(route_minutes, float(slope), float(intercept)).save(Path("out"))
print(f"trained on {len(flights)} flights")
