"""Scores a trial's server by its speed, or with 0 if too many of its answers are wrong."""

import json
import os
from statistics import mean, median

from client import ask_all

MIN_ACCURACY = 0.9

results = ask_all()
accuracy = mean(result.correct for result in results)
latency_ms = median(result.latency_ms for result in results)
score = 1000 / latency_ms if accuracy >= MIN_ACCURACY else 0

line = json.dumps({"accuracy": accuracy, "latency_ms": latency_ms, "score": score})
print(results[0].server, line)
with open(os.environ["RUNYARD_METRICS"], "a") as metrics:
    print(line, file=metrics)
