"""Checks that the run has its artifact and STEP points, then logs one more, which stays buffered."""

import json
import os
import ssl
import sys
import time
import urllib.request
from pathlib import Path

CONTEXT = ssl.create_default_context(
    cafile=os.environ["MLFLOW_TRACKING_SERVER_CERT_PATH"]
)
OPENER = urllib.request.build_opener(
    urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=CONTEXT)
)
HEADERS = {
    "Authorization": f"Bearer {os.environ['MLFLOW_TRACKING_TOKEN']}",
    "Content-Type": "application/json",
}


def call(path, body=None, method=None):
    data = json.dumps(body).encode() if isinstance(body, dict) else body
    url = f"{os.environ['MLFLOW_TRACKING_URI']}/api/2.0/{path}"
    deadline = time.monotonic() + 120
    while True:
        try:
            with OPENER.open(
                urllib.request.Request(url, data, HEADERS, method=method)
            ) as response:
                return response.read()
        except OSError as error:
            # A coordinator may be restarting, or the cluster electing a leader.
            if getattr(error, "code", 503) != 503 or time.monotonic() > deadline:
                raise
            time.sleep(0.1)


step = int(sys.argv[1])
if step == 0:
    created = json.loads(call("mlflow/runs/create", {"experiment_id": "0"}))
    Path("run").write_text(created["run"]["info"]["run_id"])
    Path("weights").write_bytes(os.urandom(5_000_000))
run, weights = Path("run").read_text(), Path("weights").read_bytes()
artifact = f"mlflow-artifacts/artifacts/0/{run}/artifacts/weights"
if step == 0:
    call(artifact, weights, "PUT")
assert call(artifact) == weights
history = json.loads(call(f"mlflow/metrics/get-history?run_id={run}&metric_key=loss"))
assert [int(point["step"]) for point in history.get("metrics", [])] == list(
    range(step)
), history
call(
    "mlflow/runs/log-metric",
    {"run_id": run, "key": "loss", "value": 1, "timestamp": step, "step": step},
)
