"""Asks the model about each test example, and writes the rows that the gate judges.

Fill in predict(). `runyard init` wrote this file, and never overwrites it.
"""

from __future__ import annotations

import argparse
import csv
import hashlib
import json
import math
import os
import re
import socket
import sys
import tempfile
import traceback
from collections import Counter
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import ProxyHandler, Request, build_opener


def predict(example: dict[str, Any]) -> Any:
    """Returns the model's answer for one example: a row of the test data, without its label.

    If the stage has `server:`, ask that server:
        return post_json("/predict", example)["prediction"]
        return post_form("/predict", example)
    Otherwise call your project's code, and load the model once, above this function.

    The answer is a class, spelled like the labels, or a number. With --probabilities, it is the
    probability of class 1, or a dict with that of each class.
    """
    raise SystemExit("runyard_eval.py: fill in the function predict(), then use `runyard run`; training stays cached")


TIMEOUT_SECONDS = 60
OPENER = build_opener(ProxyHandler({}))
MISSING = {"", "NA", "N/A", "n/a", "#N/A", "NaN", "nan", "NULL", "null", "None"}


def post_json(path: str, body: Any) -> Any:
    return post(path, json.dumps(body).encode(), "application/json")


def post_form(path: str, fields: dict[str, Any]) -> Any:
    form = urlencode({name: "" if value is None else value for name, value in fields.items()})
    return post(path, form.encode(), "application/x-www-form-urlencoded")


def post(path: str, body: bytes, content_type: str) -> Any:
    """Returns the server's response: its value if it is JSON, and otherwise its text."""
    url = os.environ["RUNYARD_SERVER_URL"].rstrip("/") + "/" + path.lstrip("/")
    try:
        with OPENER.open(Request(url, body, {"Content-Type": content_type}), timeout=TIMEOUT_SECONDS) as response:
            text = response.read().decode()
    except HTTPError as error:
        raise RuntimeError(f"POST {path} returned {error.code}: {error.read(300).decode(errors='replace')}") from None
    except socket.timeout:  # noqa: UP041 (not yet TimeoutError in Python 3.9)
        sys.exit(f"POST {path} got no answer within TIMEOUT_SECONDS ({TIMEOUT_SECONDS})")
    try:
        return json.loads(text)
    except ValueError:
        return text


def parse_cell(cell: str) -> Any:
    """Returns the number or boolean in a cell, None if it is missing, or else its text. 007 is text."""
    text = cell.strip()
    if text in MISSING:
        return None
    if re.fullmatch(r"[-+]?(0|[1-9][0-9]*)", text):
        return int(text)
    if re.fullmatch(r"[-+]?((0|[1-9][0-9]*)(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]{1,3})?", text):
        return float(text)
    return {"true": True, "false": False}.get(text.lower(), cell)


def read_csv(lines: list[str], label: str) -> dict[int, dict[str, Any]]:
    start = int("".join(lines[:1]).startswith("sep="))  # Excel's hint
    lines = ["\n"] * start + lines[start:]
    for delimiter in ",;\t|":
        names = next(csv.reader(lines[start : start + 1], delimiter=delimiter), [])
        header = [name.strip() for name in names]
        if label in header:
            break
    else:
        raise ValueError(f"line 1 must be a header with the column `{label}`")
    repeated = [name for name, count in Counter(header).items() if name and count > 1]
    if repeated:
        raise ValueError(f"several columns are named `{repeated[0]}`; rename them")

    rows: dict[int, dict[str, Any]] = {}
    is_spaced = len(names) > 1 and all(name.startswith(" ") for name in names[1:])
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=is_spaced, strict=True)
    for cells in reader:
        if not "".join(cells).strip() or [cell.strip() for cell in cells] == header:
            continue
        if len(cells) != len(header):
            raise ValueError(f"line {reader.line_num} has {len(cells)} cells, but the header has {len(header)}")
        # A column without a name is a row number, as pandas and R write it.
        rows[reader.line_num] = {name: cell for name, cell in zip(header, cells) if name}

    for name in filter(None, header):
        cells = [row[name] for row in rows.values()]
        pointed = [cell.replace(",", ".") if delimiter == ";" else cell for cell in cells]
        values = [parse_cell(cell) for cell in pointed]
        texts = [cell for cell, value in zip(cells, values) if isinstance(value, str)]
        if not texts:
            # The gate compares labels by value itself, and knows when 2.50 is a code.
            for row, cell, value in zip(rows.values(), pointed, values):
                row[name] = cell if name == label and value is not None else value
        elif any(isinstance(parse_cell(cell.replace(",", "")), (int, float)) for cell in cells + pointed):
            print(f"the column `{name}` is read as text, because it has {texts[0]!r:.50}", file=sys.stderr)
    return rows


def read_examples(path: str, label: str) -> dict[int, dict[str, Any]]:
    """Returns the rows of a CSV or JSON Lines file, by line number."""
    with open(path, encoding="utf-8-sig", newline="") as file:
        lines = file.readlines()
    if path.lower().endswith((".csv", ".tsv")):
        rows = read_csv(lines, label)
    elif "".join(lines[:1]).startswith("["):
        rows = dict(enumerate(json.loads("".join(lines)), 1))
    else:
        rows = {}
        for number, line in enumerate(lines, 1):
            try:
                rows.update({number: json.loads(line)} if line.strip() else {})
            except ValueError:
                raise ValueError(f"line {number} is not JSON") from None
    for number, row in rows.items():
        if not isinstance(row, dict) or row.get(label) is None or not str(row[label]).strip():
            raise ValueError(f"line {number} has no `{label}`; label it, or remove it")
    if not rows:
        raise ValueError("it has no examples")
    return rows


def fingerprint(example: dict[str, Any]) -> str:
    """Identifies an example by its content, wherever it is in the file and whatever its label."""
    values = {name: parse_cell(value) if isinstance(value, str) else value for name, value in example.items()}
    values = {name: int(v) if isinstance(v, float) and v.is_integer() else v for name, v in values.items()}
    return hashlib.sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()[:12]


def answer_columns(answer: Any, truth: Any, is_probability: bool) -> dict[str, Any]:
    answer = answer.tolist() if hasattr(answer, "tolist") else answer  # NumPy, pandas and PyTorch
    while isinstance(answer, list) and len(answer) == 1 and not isinstance(truth, list):
        answer = answer[0]
    if is_probability and isinstance(answer, dict):
        return {f"proba_{name}": float(value) for name, value in answer.items()}
    if isinstance(truth, list) and isinstance(answer, list):
        return {"y_pred": json.dumps(answer)}
    if isinstance(answer, (int, float)) and math.isfinite(answer) or isinstance(answer, str) and answer.strip():
        return {"y_score": float(answer)} if is_probability else {"y_pred": answer}
    raise ValueError(f"predict() must return one class or number, but returned {answer!r:.300}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", help="the test data: CSV, TSV or JSON Lines")
    parser.add_argument("--label", required=True, help="the column with the right answer")
    parser.add_argument("--probabilities", action="store_true", help="predict() returns probabilities")
    args = parser.parse_args()
    csv.field_size_limit(1 << 30)
    try:
        examples = read_examples(args.file, args.label)
    except UnicodeDecodeError:
        sys.exit(f"cannot read {args.file}: save it as UTF-8")
    except (OSError, ValueError, csv.Error) as error:
        sys.exit(f"cannot read {args.file}: {error}")

    rows: list[dict[str, Any]] = []
    copies: Counter[str] = Counter()
    failures = 0
    events: set[str] = set()
    sys.addaudithook(lambda event, _: events.add(event))
    for number, example in examples.items():
        truth = example.pop(args.label)
        key = fingerprint(example)
        copies[key] += 1
        row = {"id": f"{key}-{copies[key]}", "y_true": json.dumps(truth) if isinstance(truth, list) else truth}
        try:
            row.update(answer_columns(predict(example), truth, args.probabilities))
        except Exception as error:  # noqa: BLE001 (the gate never counts an error row as right)
            failures += 1
            row["error"] = f"{type(error).__name__}: {error}"
            print(f"{os.path.basename(args.file)}, line {number}: {row['error']}", file=sys.stderr)
            if failures == len(rows) + 1 == min(10, len(examples)):
                traceback.print_exc()
                sys.exit(f"runyard_eval.py: predict() failed on the first {failures} examples; the last: {row['error']}")
        rows.append({**row, "source": f"line {number}"})

    if "RUNYARD_SERVER_URL" in os.environ and not events & {"socket.connect", "subprocess.Popen", "os.system"}:
        sys.exit("runyard_eval.py: the stage has `server:`, but predict() never asked it; use post_json() or post_form()")

    folder = os.environ.get("RUNYARD_RESULTS") or tempfile.mkdtemp()
    with open(os.path.join(folder, "rows.csv"), "w", encoding="utf-8", newline="") as file:
        writer = csv.DictWriter(file, list({name: None for row in rows for name in row}))
        writer.writeheader()
        writer.writerows(rows)
    print(f"asked about {len(rows)} examples, of which {failures} failed")


if __name__ == "__main__":
    main()
