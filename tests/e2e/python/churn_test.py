"""Follows the batch guide for 120 nights on the cluster that python.rs has started, in an empty directory.

All nights are more than 30 days ago, so only the order of scores and labels decides which rows count.
"""

import json
import os
import random
import subprocess
import tempfile
import textwrap
import time
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pandas as pd

GUIDE = (Path(__file__).parents[3] / "docs/guide/batch.md").read_text()
NIGHTS, CUSTOMERS, HORIZON = 120, 60, 30
MISSED_NIGHT, BROKEN_NIGHT, FIRST_DECAYED_NIGHT = 40, 55, 100
START = pd.Timestamp.now("UTC").normalize() - pd.Timedelta(days=NIGHTS + HORIZON + 2)
TIMEOUT_SECONDS = 600

TRAINING = """version: 3
name: churn
stages:
  train:
    run: mkdir out; echo 50 > out/threshold
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: cp test.csv rows.csv
    test: { files: [test.csv] }
    results: rows.csv
  gate:
    gate:
      results: eval
      checks: { recall: { metric: recall, min: 0.5 }, precision: { metric: precision, min: 0.5 } }
      promote: { model: train.model, to: churn@champion }
"""
# It reads every partition that it is given, so a wrong `include` shows in the rows.
SCORE = """awk -F, -v OFS=, -v day="$1" -v threshold="$(cat "$RUNYARD_INPUT_MODEL/threshold")" '
  BEGIN { print "customer_id,time,risk,prediction" }
  FNR > 1 { print $1, day, $2, ($2 >= threshold) }' "$RUNYARD_INPUT_CUSTOMERS"/*/part.csv > scores.csv
"""


def code_block(language: str) -> str:
    return GUIDE.split(f"```{language}\n")[1].partition("```")[0]


def midnight(night: int) -> pd.Timestamp:
    return START + pd.Timedelta(days=night)


def day(night: int) -> str:
    return f"{midnight(night):%Y-%m-%d}"


def draw_risk(draw: random.Random, leaves: bool, recall: float = 0.8) -> int:
    return draw.randrange(50) + 50 * (draw.random() < (recall if leaves else 0.05))


def simulate(draw: random.Random) -> tuple[pd.DataFrame, pd.DataFrame]:
    """Returns each night's customers, and the cancellations. A new customer follows each one who leaves."""
    customers, cancellations = [], []
    for seat in range(CUSTOMERS):
        first = 0
        while first < NIGHTS:
            name, last = f"C{seat}-{first}", first + int(draw.expovariate(1 / 80))
            cancellations.append((name, 1, midnight(last) + pd.Timedelta(hours=12)))
            for night in range(first, min(last + 1, NIGHTS)):
                recall = 0.8 if night < FIRST_DECAYED_NIGHT else 0.2
                customers.append((name, night, midnight(night), draw_risk(draw, last - night < HORIZON, recall)))
            first = last + 1
    return (
        pd.DataFrame(customers, columns=["customer_id", "night", "time", "risk"]),
        pd.DataFrame(cancellations, columns=["customer_id", "label", "time"]),
    )


def cli(*arguments: str, succeeds: bool = True) -> str:
    command = [os.environ["RUNYARD_BINARY"], *arguments]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
    assert (done.returncode == 0) == succeeds, f"{arguments}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def wait_for_deployment(condition: Callable[[Any], bool]) -> Any:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition(deployment := json.loads(cli("deploy", "get", "churn", "-o", "json"))):
        assert time.monotonic() < deadline, cli("deploy", "get", "churn")
        time.sleep(0.5)
    return deployment


def alarm_of(deployment: Any) -> Any:
    return deployment["revisions"][0].get("alarm")


def figure(metric: str, rows: pd.DataFrame) -> float:
    divisor = rows.label if metric == "recall" else rows.prediction
    return float((rows.label & rows.prediction).sum() / divisor.sum())


class Churn(unittest.TestCase):
    def setUp(self) -> None:
        draw = random.Random(1)
        self.customers, self.cancellations = simulate(draw)
        self.scored_nights: set[int] = set()
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.scratch = Path(scratch.name)

        test = [(row, int(row % 3 == 0), int(draw_risk(draw, row % 3 == 0) >= 50)) for row in range(3000)]
        pd.DataFrame(test, columns=["id", "y_true", "y_pred"]).to_csv("test.csv", index=False)
        Path("runyard.yaml").write_text(TRAINING + textwrap.indent(code_block("yaml stages") + "  needs: gate\n", "  "))
        Path("nightly.yaml").write_text(code_block("yaml").replace("python score.py", "sh score.sh"))
        Path("score.sh").write_text(SCORE)
        cli("run", "--wait")

    def test_only_real_decay_raises_an_alarm(self) -> None:
        # The export lacks one night, and another has no risks.
        faulty = self.customers[self.customers.night != MISSED_NIGHT].copy()
        faulty.loc[faulty.night == BROKEN_NIGHT, "risk"] = 0
        self.export(faulty)
        self.score(10, 85, missing=MISSED_NIGHT)
        self.check_live(waiting=self.scored_nights)
        self.send_labels(since=10)
        self.check_live()
        self.check_stored()

        # The corrected night keeps its labels.
        self.export(self.customers)
        cli("run", "-f", "nightly.yaml", "-p", f"day={day(BROKEN_NIGHT)}", "--wait")
        self.check_live(waiting={BROKEN_NIGHT})
        self.check_stored()
        self.send_table(self.cancellations.head(0))
        self.check_live()

        # The missed night and a backfill come after their outcomes.
        self.score(MISSED_NIGHT, MISSED_NIGHT)
        self.score(0, 9)
        self.check_live(waiting={MISSED_NIGHT, *range(10)})
        self.send_labels(since=0)
        self.check_live()

        # No labels come for a week.
        self.score(86, 92)
        self.check_live(waiting=set(range(86, 93)))
        self.assertRegex(cli("deploy", "get", "churn"), f"(?s)last sent .* ago.*wait for labels: {7 * CUSTOMERS},")
        self.score(93, FIRST_DECAYED_NIGHT - 1)
        self.send_labels(since=86)
        self.check_live()

        self.score(FIRST_DECAYED_NIGHT, NIGHTS - 1)
        self.check_live(waiting=set(range(FIRST_DECAYED_NIGHT, NIGHTS)))
        self.send_labels(since=FIRST_DECAYED_NIGHT)
        self.assertRegex(alarm_of(wait_for_deployment(alarm_of))["reason"], "`(recall|precision)` was")
        self.check_live(is_healthy=False)
        self.check_stored()
        self.check_rows_that_age_after_the_last_labels()

    def check_rows_that_age_after_the_last_labels(self) -> None:
        """Stores rows that turn 30 days old in the next ten seconds, which stand for the nights of a stall."""
        due = pd.date_range(pd.Timestamp.now("UTC").ceil("s"), periods=10, freq="s")
        self.send_predictions(due - pd.Timedelta(days=HORIZON))
        self.send_table(self.cancellations.head(0))
        time.sleep(max(0, due[-1].timestamp() + 1 - time.time()))
        self.send_predictions(due[-1:])

        def is_current(it: Any) -> bool:
            has_all_rows = it["capture"]["rows"] == NIGHTS * CUSTOMERS + len(due) + 1
            return bool(has_all_rows and (it.get("live") or {}).get("dataset_version") == it["capture"]["version"])

        deployment = wait_for_deployment(is_current)
        sent = pd.Timestamp(deployment["capture"]["labels_sent_ms"], unit="ms", tz="UTC")
        self.assertEqual(deployment["live"]["quality"]["waiting_rows"], (due > sent).sum())

    def send_predictions(self, times: pd.DatetimeIndex) -> None:
        pd.DataFrame({"customer_id": "new", "time": times, "prediction": 1}).to_csv(self.scratch / "scores.csv", index=False)
        cli("deploy", "predictions", "churn", str(self.scratch / "scores.csv"))

    def export(self, customers: pd.DataFrame) -> None:
        self.exported = customers
        for night, rows in customers.groupby("night"):
            folder = self.scratch / "customers" / f"dt={day(night)}"
            folder.mkdir(parents=True, exist_ok=True)
            rows[["customer_id", "risk"]].to_csv(folder / "part.csv", index=False)
        cli("datasets", "add", "customers", str(self.scratch / "customers"))

    def score(self, first: int, last: int, missing: int | None = None) -> None:
        report = cli("run", "-f", "nightly.yaml", "--days", f"day={day(first)}..{day(last)}", "-o", "json", succeeds=missing is None)
        nights = set(range(first, last + 1)) - {missing}
        succeeded = [it["day"] for it in json.loads(report)["items"] if it["state"] == "succeeded"]
        self.assertCountEqual(succeeded, map(day, nights), report)
        self.scored_nights |= nights

    def send_labels(self, since: int) -> None:
        """Sends the cancellations from a night until the end of the newest score's 30 days."""
        is_sent = self.cancellations.time.between(midnight(since), midnight(max(self.scored_nights) + HORIZON))
        self.send_table(self.cancellations[is_sent])

    def send_table(self, cancellations: pd.DataFrame) -> None:
        cancellations.to_csv(self.scratch / "cancellations.csv", index=False)
        cli("deploy", "labels", "churn", str(self.scratch / "cancellations.csv"))

    def expected_rows(self, nights: set[int]) -> pd.DataFrame:
        rows = self.exported[self.exported.night.isin(nights)]
        left_at = rows.customer_id.map(self.cancellations.set_index("customer_id").time)
        return rows.assign(prediction=rows.risk >= 50, label=left_at - rows.time <= pd.Timedelta(days=HORIZON))

    def check_stored(self) -> None:
        folder = tempfile.mkdtemp(dir=self.scratch)
        cli("datasets", "pull", "churn-scores", "--into", folder)
        stored = pd.read_parquet(folder).rename(columns={"answer.prediction": "prediction"}).fillna({"label": 0})

        columns = ["customer_id", "time", "risk", "prediction", "label"]
        found, expected = (rows[columns].itertuples(index=False) for rows in [stored, self.expected_rows(self.scored_nights)])
        self.assertCountEqual(found, expected)

    def check_live(self, waiting: set[int] | None = None, is_healthy: bool = True) -> None:
        """Waits for the report in which just these nights wait for labels, and compares each of its periods."""
        rows = self.expected_rows(self.scored_nights - (waiting or set()))

        def is_current(deployment: Any) -> bool:
            if is_healthy:
                self.assertIsNone(alarm_of(deployment))
            quality = (deployment.get("live") or {}).get("quality") or {}
            return (quality.get("rows"), quality.get("waiting_rows")) == (len(rows), len(waiting or ()) * CUSTOMERS)

        metrics = wait_for_deployment(is_current)["live"]["quality"]["metrics"]
        self.assertCountEqual([metric["name"] for metric in metrics], ["recall", "precision"])
        self.assertEqual(any(metric["has_fallen"] for metric in metrics), not is_healthy)
        for metric in metrics:
            self.assertEqual(sum(period["rows"] for period in metric["series"]), len(rows))
            for period in metric["series"]:
                start, end = (pd.Timestamp(period[it], unit="ms", tz="UTC") for it in ["start_ms", "end_ms"])
                expected = figure(metric["name"], rows[rows.time.between(start, end, inclusive="left")])
                self.assertAlmostEqual(period["estimate"]["value"], expected, msg=f"{metric['name']} from {start}")


if __name__ == "__main__":
    unittest.main()
