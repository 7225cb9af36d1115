"""Stages that speak MLflow's protocol with the standard library."""

import json
import os
import sys
import time
import urllib.request
from pathlib import Path

opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def call(path, **body):
    url = f"{os.environ['MLFLOW_TRACKING_URI']}/api/2.0/mlflow/{path}"
    return json.load(opener.open(url, json.dumps(body).encode() if body else None))


def score():
    print("version", call("registered-models/alias?name=churn&alias=live")["model_version"]["version"])


def outlive_leader():
    run_id = call("runs/create", experiment_id="0")["run"]["info"]["run_id"]
    call("runs/log-metric", run_id=run_id, key="accuracy", value=0.875, timestamp=1)
    print("acknowledged", flush=True)
    while not Path("hold/go").exists():
        time.sleep(0.05)
    (point,) = call(f"runs/get?run_id={run_id}")["run"]["data"]["metrics"]
    assert point["value"] == 0.875


globals()[sys.argv[1]]()
