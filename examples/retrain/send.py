"""Plays the model's users: asks for each month's flights in time order, and sends their true times when it is over."""

import argparse
import json
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path

import flights
import pandas as pd

BATCH_ROWS = 100


def ask(url: str, month: pd.DataFrame) -> pd.DataFrame:
    """Sends a month's flights, and returns their labels with the request that each was part of."""
    labels = []
    for start in range(0, len(month), BATCH_ROWS):
        batch = month.iloc[start : start + BATCH_ROWS]
        body = json.dumps({"instances": batch[flights.FEATURES].to_dict("records")}).encode()
        request = urllib.request.Request(url, body, {"content-type": "application/json"})
        with urllib.request.urlopen(request) as response:
            response.read()
            request_id = response.headers["x-request-id"]
        labels.append(batch[["label"]].assign(request_id=request_id, row=range(len(batch))))
    return pd.concat(labels)


def captured_rows() -> int:
    shown = subprocess.check_output(["runyard", "deploy", "get", "air-time", "-o", "json"])
    return int(json.loads(shown)["capture"]["rows"])


def send_labels(labels: pd.DataFrame) -> None:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "labels.csv"
        labels.to_csv(path, index=False)
        subprocess.run(["runyard", "deploy", "labels", "air-time", str(path)], check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("months", type=int, nargs="+", choices=range(2, 13))
    parser.add_argument("--days", type=int, default=31, help="send only the first days of each month")
    parser.add_argument("--gateway", default="http://127.0.0.1:7480")
    parser.add_argument("--shuffle", action="store_true", help="for a run with `-p shuffle=true`")
    parser.add_argument("--corrupt-labels", action="store_true", help="add an hour to each label, as a wrong time zone would")
    args = parser.parse_args()

    table = flights.load(args.shuffle)
    table = table[table["date"].dt.month.isin(args.months) & (table["date"].dt.day <= args.days)]
    if args.corrupt_labels:
        table = table.assign(label=table["label"] + 60)

    for _, month in table.groupby(table["date"].dt.month):
        expected_rows = captured_rows() + len(month)
        labels = ask(f"{args.gateway}/air-time/predict", month)

        # Real labels come long after their requests have been stored.
        deadline = time.monotonic() + 120
        while captured_rows() < expected_rows and time.monotonic() < deadline:
            time.sleep(1)
        send_labels(labels)


if __name__ == "__main__":
    main()
