"""Inserts the runs on standard input into an MLflow server's SQLite database.

Logging 10,000 runs through the server would take much longer than the benchmark.
"""

import json
import sqlite3
import sys
import uuid

with sqlite3.connect(sys.argv[1], timeout=60) as db:
    for run in json.load(sys.stdin):
        run_id = uuid.uuid4().hex
        db.execute(
            "INSERT INTO runs (run_uuid, name, source_type, user_id, status, start_time, lifecycle_stage,"
            " artifact_uri, experiment_id) VALUES (?, ?, 'UNKNOWN', 'bench', 'RUNNING', ?, 'active', ?, 0)",
            (
                run_id,
                run["run_name"],
                run["start_time"],
                f"mlflow-artifacts:/0/{run_id}/artifacts",
            ),
        )
        tags = [*run["tags"], {"key": "mlflow.runName", "value": run["run_name"]}]
        for table, entries in [("params", run["params"]), ("tags", tags)]:
            db.executemany(
                f"INSERT INTO {table} (run_uuid, key, value) VALUES (?, ?, ?)",
                [(run_id, entry["key"], entry["value"]) for entry in entries],
            )
        for table in ["metrics", "latest_metrics"]:
            db.executemany(
                f"INSERT INTO {table} (run_uuid, key, value, timestamp, step, is_nan) VALUES (?, ?, ?, ?, ?, 0)",
                [
                    (run_id, it["key"], it["value"], it["timestamp"], it["step"])
                    for it in run["metrics"]
                ],
            )
