"""Measures gate checks beside pandas, scikit-learn and SciPy, and prints a Markdown table.

Usage: gate_bench.py GATE_BENCH_BINARY DIR [ROWS...]

Runyard reads three models' files and compares the candidate with the champion and the anchor. The
peer reads two files and bootstraps one difference. It takes 20 resamples, and the time that they
take is scaled to SciPy's default of 9,999.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from scipy import stats
from sklearn import metrics

MODELS = ["candidate", "champion", "anchor"]
RESAMPLES = 20
Statistic = Callable[[Any], float]

# The name, the files, Runyard's check, and the peer's statistic.
CHECKS: list[tuple[str, str, dict[str, Any], Statistic]] = [
    ("accuracy", "plain.csv", {"metric": "correct"}, lambda t: float((t.y_true == t.y_pred).mean())),
    ("mean", "plain.csv", {"metric": "ms"}, lambda t: float(t.ms.mean())),
    ("p95", "plain.csv", {"metric": "ms", "stat": {"quantile": 0.95}}, lambda t: float(t.ms.quantile(0.95))),
    ("macro F1", "plain.csv", {"metric": "f1_macro"}, lambda t: metrics.f1_score(t.y_true, t.y_pred, average="macro")),
    ("ROC AUC", "plain.csv", {"metric": "roc_auc"}, lambda t: metrics.roc_auc_score(t.y_true, t.y_score)),
    ("ROC AUC, Parquet", "plain.parquet", {"metric": "roc_auc"}, lambda t: metrics.roc_auc_score(t.y_true, t.y_score)),
    (
        "average precision, 200 slices, clusters, weights",
        "grouped.csv",
        {"metric": "average_precision", "by": "part"},
        lambda t: metrics.average_precision_score(t.y_true, t.y_score, sample_weight=t.weight),
    ),
]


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
        table.to_parquet(directory / f"{model}-plain.parquet", index=False)
        table.assign(**groups).to_csv(directory / f"{model}-grouped.csv", index=False)


def run_runyard(binary: str, check: dict[str, Any], files: list[Path]) -> tuple[float, float]:
    """Returns the seconds and the peak resident MiB."""
    spec = json.dumps({"name": "check", "margin": 1.0, **check})
    start = time.monotonic()
    # GNU time, because a child of this process would start with this process's peak memory.
    done = subprocess.run(["time", "-f", "%M", binary, spec, *files], capture_output=True, check=True, text=True)
    seconds = time.monotonic() - start
    record = json.loads(done.stdout)
    if record["verdict"] == "cannot_test":
        sys.exit(f"{check}: {record['reasons']}")
    return seconds, int(done.stderr) / 1024


def run_peer(statistic: Statistic, files: list[Path]) -> tuple[float, float]:
    """Returns the seconds for the estimate alone, and with a bootstrap interval."""
    start = time.monotonic()
    ours, theirs = (pd.read_csv(file) if file.suffix == ".csv" else pd.read_parquet(file) for file in files[:2])
    theirs = ours[["id"]].merge(theirs, on="id")
    ours, theirs = ours.select_dtypes("number"), theirs.select_dtypes("number")

    def difference(rows: Any) -> float:
        return statistic(ours.iloc[rows]) - statistic(theirs.iloc[rows])

    rows = np.arange(len(ours))
    difference(rows)
    estimate = time.monotonic() - start
    stats.bootstrap((rows,), difference, n_resamples=RESAMPLES, method="percentile", vectorized=False, batch=1)
    return estimate, estimate + (time.monotonic() - start - estimate) * 9999 / RESAMPLES


def main() -> None:
    binary, directory = os.path.abspath(sys.argv[1]), Path(sys.argv[2])
    print("| Check | Rows | Runyard | Memory | Peer: estimate | Peer: with interval |\n|---|---|---|---|---|---|")
    for rows in [int(text) for text in sys.argv[3:]] or [100_000, 1_000_000]:
        write_files(directory, rows)
        for name, kind, check, statistic in CHECKS:
            files = [directory / f"{model}-{kind}" for model in MODELS]
            seconds, memory = run_runyard(binary, check, files)
            estimate, interval = run_peer(statistic, files)
            print(f"| {name} | {rows:,} | {seconds:.1f} s | {memory:.0f} MiB | {estimate:.1f} s | {interval:,.0f} s |", flush=True)


if __name__ == "__main__":
    main()
