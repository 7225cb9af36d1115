"""Gives each run in an MLflow server's SQLite database a loss curve, and prints the runs' IDs.

Logging ten million points through the server would take much longer than the benchmark.
"""

import sqlite3
import sys

points = int(sys.argv[2])
with sqlite3.connect(sys.argv[1], timeout=60) as db:
    for (run_id,) in db.execute("SELECT run_uuid FROM runs").fetchall():
        db.executemany(
            "INSERT INTO metrics (run_uuid, key, value, timestamp, step, is_nan)"
            " VALUES (?, 'loss', ?, ?, ?, 0)",
            ((run_id, 1 / (step + 1), step, step) for step in range(points)),
        )
        print(run_id)
