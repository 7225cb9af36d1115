"""Asks the model's server about the test examples. One row each lets two models be compared in pairs."""

import argparse
import csv
import json
import urllib.request
from pathlib import Path


def ask(url: str, images: list[list[float]]) -> list[int]:
    body = json.dumps({"pixels": images}).encode()
    request = urllib.request.Request(f"{url}/predict", body, {"content-type": "application/json"})
    # The server is on this host, so the environment's proxy does not apply.
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(request, timeout=60) as response:
        return list(json.load(response)["digits"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", required=True)
    parser.add_argument("--test", type=Path, default=Path("test.jsonl"))
    parser.add_argument("--out", type=Path, default=Path("rows.csv"))
    args = parser.parse_args()

    examples = [json.loads(line) for line in args.test.read_text(encoding="utf-8").splitlines()]
    answers = ask(args.url, [example["pixels"] for example in examples])
    rows = [(it["id"], it["label"], answers[index]) for index, it in enumerate(examples)]
    with args.out.open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows([("id", "y_true", "y_pred"), *rows])
    print(f"{sum(label == answer for _, label, answer in rows)} of {len(rows)} are right", flush=True)


if __name__ == "__main__":
    main()
