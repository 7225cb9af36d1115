"""Chooses a stage's data."""

import os
from pathlib import Path

import pandas as pd


def labelled_flights() -> pd.DataFrame:
    """Returns the selected traffic, or January's flights while there is none."""
    traffic = os.environ.get("RUNYARD_INPUT_TRAFFIC")
    has_traffic = traffic is not None and any(Path(traffic).iterdir())
    return pd.read_parquet(traffic if has_traffic else os.environ["RUNYARD_INPUT_JANUARY"])
