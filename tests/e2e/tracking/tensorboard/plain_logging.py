"""Writes TensorBoard events and speaks MLflow's protocol with the standard library."""

import json
import os
import pathlib
import struct
import sys
import time
import urllib.error
import urllib.request


def checksum(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    crc ^= 0xFFFFFFFF
    return struct.pack("<I", (((crc >> 15) | (crc << 17)) + 0xA282EAD8) & 0xFFFFFFFF)


def field(number, data):
    return bytes([number << 3 | 2, len(data)]) + data


def event(tag, step, value, at=None):
    scalar = field(1, tag.encode()) + b"\x15" + struct.pack("<f", value)
    at = time.time() if at is None else at
    payload = b"\x09" + struct.pack("<d", at) + bytes([0x10, step]) + field(5, field(1, scalar))
    length = struct.pack("<Q", len(payload))
    return length + checksum(length) + payload + checksum(payload)


def append(directory, data):
    os.makedirs(directory, exist_ok=True)
    with open(f"{directory}/events.out.tfevents.1.host", "ab") as file:
        file.write(data)


def call(path, body, uri=None):
    url = f"{uri or os.environ['MLFLOW_TRACKING_URI']}/api/2.0/mlflow/{path}"
    headers = {"Content-Type": "application/json", "Authorization": "Bearer of-another-server"}
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    while True:
        try:
            with urllib.request.urlopen(request) as response:
                return json.load(response)
        except urllib.error.URLError as error:
            # Like MLflow's client, wait for an agent that is restarting.
            if not isinstance(error.reason, ConnectionRefusedError):
                raise
            time.sleep(0.1)


def create_run():
    return call("runs/create", {"experiment_id": "0"})["run"]["info"]["run_id"]


def point(run, key, step, value):
    return {"run_id": run, "key": key, "step": step, "value": value, "timestamp": int(time.time() * 1000)}


def is_released():
    time.sleep(0.05)
    return os.path.exists("hold/go")


def train():
    """Logs to all three sources, before and after the test has restarted the agent."""
    uri = os.environ["MLFLOW_TRACKING_URI"]
    assert "MLFLOW_RUN_ID" not in os.environ
    print(f"logging to {uri}/#/runs as {uri.rpartition('/')[2]}")
    pathlib.Path("uri").write_text(uri)
    run = create_run()
    first = point(run, "accuracy", 1, 0.5)
    call("runs/log-metric", first)
    append("runs", event("loss", 1, 0.9) + event("accuracy", 1, 0.5))
    with open(os.environ["RUNYARD_METRICS"], "a") as own:
        print('{"own": 1, "step": 1}\n{"own": 2,', end="", file=own, flush=True)
        while not is_released():
            pass
        print('"step": 2}\n{"own": 3,}\n{"val": {"own": 3}}', end="", file=own)
    call("runs/log-metric", first)
    call("runs/log-metric", point(run, "accuracy", 2, 0.9))
    append("logs/validation", event("loss", 2, 0.7))
    append("runs", event("loss", 2, 0.1) + event("loss", 3, 0.0)[:20])


def folds():
    """The trial with the better mean has the worse last fold."""
    for fold, loss in enumerate({"1": [0.125, 0.625], "2": [1.0, 0.5]}[os.environ["RUNYARD_PARAM_X"]]):
        append(f"logs/fold{fold}", event("loss", 1, loss, at=time.time() + fold))


def expired():
    try:
        call("runs/create", {"experiment_id": "0"}, pathlib.Path(os.environ["RUNYARD_INPUT_URI"], "uri").read_text())
    except urllib.error.HTTPError as error:
        print("refused with", error.code, json.load(error)["error_code"])


def steadily():
    """Logs, without retrying an error, until the test releases it."""
    run, step = create_run(), 0
    while not is_released():
        step += 1
        call("runs/log-metric", point(run, "step", step, step))
        print("logged", step)


def earlier():
    """Leaves the events of an earlier training run."""
    append("runs/earlier", event("earlier", 1, 1.0))


def timeless():
    """Leaves events without a time, for a stage that has no Python."""
    pathlib.Path("events.bin").write_bytes(event("loss", 1, 0.25, at=0.0))


globals()[sys.argv[1]]()
