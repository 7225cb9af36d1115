import os
from pathlib import Path

import pandas

FEATURES = [f"x{index}" for index in range(6)]


def read_rows() -> pandas.DataFrame:
    """Returns the selected traffic, or the original data while there is none."""
    traffic = os.environ.get("RUNYARD_INPUT_TRAFFIC")
    if traffic and any(Path(traffic).iterdir()):
        return pandas.read_parquet(traffic)
    return pandas.read_csv(Path(os.environ["RUNYARD_INPUT_ORIGINAL"]) / "customers.csv")
