"""Speaks MLflow's protocol with the standard library, in a stage or with a user's token."""

import hashlib
import json
import os
import ssl
import sys
import time
import urllib.error
import urllib.request

URI = os.environ["MLFLOW_TRACKING_URI"]
CA = os.environ.get("MLFLOW_TRACKING_SERVER_CERT_PATH")
TOKEN = os.environ.get("MLFLOW_TRACKING_TOKEN")
# Larger than one message of the agent's tunnel, and than one chunk of the blob store.
WEIGHTS = hashlib.shake_128(b"weights").digest(9_000_000)

tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=CA))
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)


def send(method, path, body=None, retries=120):
    headers = {"Authorization": f"Bearer {TOKEN}"} if TOKEN else {}
    request = urllib.request.Request(f"{URI}/api/2.0/{path}", body, headers, method=method)
    try:
        with opener.open(request) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        answer = error.read()
        # The request was not executed, so MLflow's client repeats it.
        if error.code == 429 and retries > 0:
            assert json.loads(answer)["error_code"], answer
            time.sleep(0.5)
            return send(method, path, body, retries - 1)
        return error.code, answer


def call(path, body=None, expect=200):
    encoded = None if body is None else json.dumps(body).encode()
    status, answer = send("GET" if body is None else "POST", f"mlflow/{path}", encoded)
    assert status == expect, (path, status, answer)
    return json.loads(answer)


def artifact(run, name):
    root = run["info"]["artifact_uri"].removeprefix("mlflow-artifacts:/")
    return f"mlflow-artifacts/artifacts/{root}/{name}"


def log_run(name, loss):
    run = call("runs/create", {"experiment_id": "0", "run_name": name, "start_time": 1})["run"]
    run_id = {"run_id": run["info"]["run_id"]}
    call("runs/log-metric", {**run_id, "key": "loss", "value": 9, "timestamp": 2, "step": 0})
    metrics = [{"key": "loss", "value": loss, "timestamp": 3, "step": 1}]
    call("runs/log-batch", {**run_id, "metrics": metrics, "params": [{"key": "lr", "value": "1"}]})
    assert send("PUT", artifact(run, "model/weights"), WEIGHTS)[0] == 200
    call("runs/update", {**run_id, "status": "FINISHED", "end_time": 4})
    return run


def find(name):
    query = {"experiment_ids": ["0"], "filter": f"run_name = '{name}'"}
    (run,) = call("runs/search", query)["runs"]
    return run


def laptop():
    log_run("laptop", 0.5)


def stage():
    run = log_run("stage", 0.25)
    other = find("laptop")
    assert send("GET", artifact(other, "model/weights")) == (200, WEIGHTS)
    assert send("PUT", artifact(other, "model/weights"), WEIGHTS)[0] == 403
    call("runs/set-tag", {"run_id": other["info"]["run_id"], "key": "a", "value": "b"}, 403)
    assert call("traces", {}, 404)["error_code"] == "ENDPOINT_NOT_FOUND"
    # A nested run's metrics are not the task's.
    parent = {"key": "mlflow.parentRunId", "value": run["info"]["run_id"]}
    child = call("runs/create", {"experiment_id": "0", "tags": [parent]})["run"]["info"]["run_id"]
    call("runs/log-metric", {"run_id": child, "key": "loss", "value": 7, "timestamp": 5, "step": 2})


def read():
    run = find("stage")
    assert send("GET", artifact(run, "model/weights")) == (200, WEIGHTS)
    history = call(f"metrics/get-history?run_id={run['info']['run_id']}&metric_key=loss")
    assert [point["value"] for point in history["metrics"]] == [9, 0.25], history
    print(json.dumps({tag["key"]: tag["value"] for tag in run["data"]["tags"]}))


{"laptop": laptop, "stage": stage, "read": read}[sys.argv[1]]()
