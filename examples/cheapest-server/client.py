"""Asks the stage's private server for the city of each order, one request at a time."""

import csv
import json
import os
import time
import urllib.request
from pathlib import Path
from typing import NamedTuple

PROMPT = """\
Order: Ship a table to Rome for Maria.
City: Rome
Order: Peter in Paris wants a clock.
City: Paris
Order: {order}
City:"""


class Result(NamedTuple):
    id: str
    answer: str
    correct: bool
    latency_ms: float
    server: str


def ask(order: str, city: str) -> Result:
    body = json.dumps({"prompt": PROMPT.format(order=order), "max_tokens": 4, "stop": ["\n"]}).encode()
    request = urllib.request.Request(f"{os.environ['RUNYARD_SERVER_URL']}/v1/completions", body, {"Content-Type": "application/json"})
    started = time.perf_counter()
    with urllib.request.urlopen(request, timeout=120) as response:
        completion = json.load(response)
    latency_ms = 1000 * (time.perf_counter() - started)
    answer = completion["choices"][0]["text"].strip()
    return Result(order, answer, answer == city, latency_ms, completion["model"])


def ask_all() -> list[Result]:
    # The first request also loads the weights and reads the start of the prompt, so it is not timed.
    ask("A clock for Paris.", "Paris")
    with open(Path(os.environ["RUNYARD_INPUT_ORDERS"], "orders.csv"), newline="") as file:
        return [ask(row["order"], row["city"]) for row in csv.DictReader(file)]
