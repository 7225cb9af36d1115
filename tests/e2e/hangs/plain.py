"""A worker that hangs, fails, or shows one sign of progress, as its argument says."""

import atexit
import contextlib
import json
import os
import signal
import socket
import struct
import sys
import time
import urllib.request
from pathlib import Path

mode, rank = sys.argv[1], int(os.environ["NODE_RANK"])


def append(path, data):
    with open(path, "ab") as file:
        file.write(data)


def checksummed(data):
    """Appends the masked CRC-32C of TensorBoard's records."""
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    crc ^= 0xFFFFFFFF
    return data + struct.pack("<I", ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF)


def log_event():
    event = b"\x09" + struct.pack("<d", time.time())
    append("events.out.tfevents.1", checksummed(struct.pack("<Q", len(event))) + checksummed(event))


def log_to_mlflow(key):
    url = os.environ["MLFLOW_TRACKING_URI"] + "/api/2.0/mlflow/runs/log-batch"
    body = json.dumps({"metrics": [{"key": key}]}).encode()
    with contextlib.suppress(OSError):
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, body).close()


def repeat(action):
    while True:
        action()
        time.sleep(0.5)


def fail():
    """Rank 1 resets its connection, raises, and then never exits."""
    address = (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))
    if rank == 0:
        with contextlib.suppress(ConnectionResetError):
            peer = socket.create_server(address).accept()[0]
            peer.send(b"0")
            peer.recv(1)
        raise RuntimeError("[gloo/transport/tcp/pair.cc] Read error: Connection reset by peer")
    # Until rank 0 listens, a connection can reach itself or another test.
    while True:
        with contextlib.suppress(OSError):
            peer = socket.create_connection(address, timeout=5)
            if peer.recv(1) == b"0":
                break
            peer.close()
        time.sleep(0.1)
    peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    peer.close()
    atexit.register(signal.pause)
    raise ValueError("bad batch")


SIGNS = {
    "output": lambda: print("step"),
    "metrics": lambda: append(os.environ["RUNYARD_METRICS"], b'{"loss": 1}\n'),
    "tensorboard": log_event,
    "mlflow": lambda: log_to_mlflow("loss"),
    "checkpoint": lambda: append(os.environ["RUNYARD_CHECKPOINT_DIR"] + "/part", b"x"),
    "artifact": lambda: append("model.bin", b"x"),
    "heartbeat": Path(os.environ["RUNYARD_HEARTBEAT"]).touch,
}

if mode in SIGNS:
    repeat(SIGNS[mode] if rank == 1 else signal.pause)
elif mode == "pause":
    while not os.path.exists("hold/go"):
        time.sleep(0.1)
    repeat(SIGNS["output"])
elif mode == "raise":
    fail()
elif mode == "stop" or os.environ["RUNYARD_ATTEMPT"].endswith(".1"):
    if rank == 1:
        os.kill(os.getpid(), signal.SIGSTOP)
    signal.pause()
