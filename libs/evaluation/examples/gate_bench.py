"""Measures gates beside pandas and scikit-learn, and prints a Markdown table.

Usage: gate_bench.py GATE_BENCH_BINARY DIR [ROWS]

Both read three models' files, and compare the candidate with the champion and the anchor. Runyard
decides the gate; the peer computes only the estimates, without intervals, and its imports are not
counted. Times are CPU seconds: the median of three rounds, in which the two take turns.
"""

import json
import math
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from sklearn import metrics

MODELS = ["candidate", "champion", "anchor"]
ROUNDS = 3

# Runyard's check, and the peer's statistic.
Check = tuple[dict[str, Any], Callable[[Any], float]]

USUAL_CHECKS: list[Check] = [
    ({"metric": "correct"}, lambda t: float((t.y_true == t.y_pred).mean())),
    ({"metric": "ms"}, lambda t: float(t.ms.mean())),
    (
        {"metric": "f1_macro"},
        lambda t: metrics.f1_score(t.y_true, t.y_pred, average="macro"),
    ),
]
P95: Check = (
    {"metric": "ms", "stat": {"quantile": 0.95}},
    lambda t: float(t.ms.quantile(0.95)),
)
ROC_AUC: Check = (
    {"metric": "roc_auc"},
    lambda t: metrics.roc_auc_score(t.y_true, t.y_score),
)
SLICED_PRECISION: Check = (
    {"metric": "average_precision", "by": "part"},
    lambda t: metrics.average_precision_score(
        t.y_true, t.y_score, sample_weight=t.weight
    ),
)

# The name, the files and the checks.
GATES: list[tuple[str, str, list[Check]]] = [
    ("accuracy, a mean and macro F1, from CSV", "plain.csv", USUAL_CHECKS),
    ("the same from JSON Lines", "plain.jsonl", USUAL_CHECKS),
    ("the same from Parquet", "plain.parquet", USUAL_CHECKS),
    ("accuracy", "plain.csv", USUAL_CHECKS[:1]),
    ("p95", "plain.csv", [P95]),
    ("ROC AUC", "plain.csv", [ROC_AUC]),
    (
        "average precision in 200 slices, with clusters and weights",
        "grouped.csv",
        [SLICED_PRECISION],
    ),
]
READERS: dict[str, Callable[[Path], Any]] = {
    ".csv": pd.read_csv,
    ".jsonl": lambda file: pd.read_json(file, lines=True),
    ".parquet": pd.read_parquet,
}


def write_files(directory: Path, rows: int) -> None:
    random = np.random.default_rng(1)
    truth = (random.random(rows) < 0.3).astype(int)
    groups = {"cluster_id": np.arange(rows) // 5, "weight": random.integers(1, 5, rows)}
    for model in MODELS:
        score = 1 / (1 + np.exp(-2.5 * (truth - 0.5) - random.normal(size=rows)))
        table = pd.DataFrame(
            {
                "id": [f"example-{row}" for row in range(rows)],
                "y_true": truth,
                "y_pred": (score > 0.5).astype(int),
                "y_score": score,
                "ms": random.lognormal(3, 1, rows),
                "part": [f"part-{row // 5 % 200}" for row in range(rows)],
            }
        )
        table.to_csv(directory / f"{model}-plain.csv", index=False)
        table.to_json(directory / f"{model}-plain.jsonl", orient="records", lines=True)
        table.to_parquet(directory / f"{model}-plain.parquet", index=False)
        table.assign(**groups).to_csv(directory / f"{model}-grouped.csv", index=False)


def run_runyard(
    binary: str, checks: list[Check], files: list[Path]
) -> tuple[float, float, list[float]]:
    """Returns the CPU seconds, the peak resident MiB and the estimates."""
    specs = [{"name": spec["metric"], "margin": 1.0, **spec} for spec, _ in checks]
    # GNU time, because a child of this process would start with this process's peak memory.
    command = ["time", "-f", "%U %S %M", binary, json.dumps(specs), *map(str, files)]
    done = subprocess.run(command, capture_output=True, check=True, text=True)
    record = json.loads(done.stdout)
    if record["verdict"] == "cannot_test":
        sys.exit(f"{specs}: {record['reasons']}")

    user, system, kibibytes = map(float, done.stderr.split())
    estimates = [
        condition["estimate"]
        for check in record["checks"]
        for condition in check["conditions"]
    ]
    return user + system, kibibytes / 1024, estimates


def run_peer(checks: list[Check], files: list[Path]) -> tuple[float, list[float]]:
    """Returns the CPU seconds and the estimates."""
    start = time.process_time()
    candidate, *baselines = (READERS[file.suffix](file) for file in files)
    baselines = [candidate[["id"]].merge(baseline, on="id") for baseline in baselines]

    estimates: list[float] = []
    for spec, statistic in checks:
        ours, *theirs = (
            [statistic(rows) for _, rows in table.groupby(spec["by"])]
            if "by" in spec
            else [statistic(table)]
            for table in [candidate, *baselines]
        )
        estimates += [
            a - b for values in theirs for a, b in zip(ours, values, strict=True)
        ]
    return time.process_time() - start, estimates


def main() -> None:
    binary, directory = os.path.abspath(sys.argv[1]), Path(sys.argv[2])
    write_files(directory, int(sys.argv[3]) if len(sys.argv) > 3 else 1_000_000)

    print("| Gate | Runyard | Memory | Peer | Ratio |\n|---|---|---|---|---|")
    for name, kind, checks in GATES:
        files = [directory / f"{model}-{kind}" for model in MODELS]
        rounds = []
        for _ in range(ROUNDS):
            seconds, memory, estimates = run_runyard(binary, checks, files)
            peer_seconds, peer_estimates = run_peer(checks, files)
            rounds.append((seconds, memory, peer_seconds))
            # pandas interpolates a quantile between two examples, and Runyard may not.
            pairs = zip(estimates, peer_estimates, strict=True)
            if P95 not in checks and not all(
                math.isclose(a, b, abs_tol=1e-9) for a, b in pairs
            ):
                sys.exit(
                    f"{name}: the estimates {estimates} differ from the peer's {peer_estimates}"
                )

        seconds, memory, peer_seconds = map(
            statistics.median, zip(*rounds, strict=True)
        )
        print(
            f"| {name} | {seconds:.1f} s | {memory:.0f} MiB | {peer_seconds:.1f} s | {seconds / peer_seconds:.1f} |",
            flush=True,
        )


if __name__ == "__main__":
    main()
