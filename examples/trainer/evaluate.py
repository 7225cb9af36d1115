"""Writes one row per test ticket, with its true and its predicted team."""

import argparse
import csv
from pathlib import Path

from predict import predict


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", default="out")
    parser.add_argument("--data", type=Path, default=Path("data"))
    parser.add_argument("--out", type=Path, default=Path("rows.csv"))
    args = parser.parse_args()

    with (args.data / "test.csv").open(newline="", encoding="utf-8") as file:
        tickets = list(csv.DictReader(file))
    predictions = predict(args.model, [ticket["text"] for ticket in tickets])
    with args.out.open("w", newline="", encoding="utf-8") as file:
        rows = csv.writer(file)
        rows.writerow(["example_id", "y_true", "y_pred"])
        for number, (ticket, prediction) in enumerate(zip(tickets, predictions, strict=True)):
            rows.writerow([number, ticket["team"], prediction])


if __name__ == "__main__":
    main()
