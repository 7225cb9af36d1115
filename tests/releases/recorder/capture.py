"""Leaves traffic of the project `capture` at each point of its way: in rows, in pending segments and in a spool.

The request `rN` is that of the customer `cN`, whose age is 30 + N.
"""

import json
import urllib.request
from typing import Any

from .cluster import ROOT, TIMEOUT_S, Cluster, wait_for


def before_snapshot(cluster: Cluster) -> None:
    cluster.run("run -f ranker-capture.yaml --wait --project capture")
    send_until_pending(cluster, [1, 2])
    add_labels(cluster, "request_id,label\nr1,1\n")
    # Without an alias, this version would be dropped some time after the next one.
    cluster.run("datasets alias traffic@first 1 --project capture")
    send_until_pending(cluster, [3])


def after_snapshot(cluster: Cluster) -> None:
    add_labels(cluster, "customer,label\nc3,0\n")
    cluster.run("run -f select.yaml --wait --project capture")
    send_until_pending(cluster, [4])


def stop_server_and_fill_spool(cluster: Cluster) -> None:
    """The coordinator saves its traffic history as it stops. The gateway then cannot upload a request and its label."""
    url = deployment(cluster)["addresses"][0]
    cluster.stop("server")

    predict(url, 5)
    post(f"{url}-/feedback", "feedback", {"request_id": "r5", "label": 1})


def deployment(cluster: Cluster) -> Any:
    return cluster.json("deploy get ranker --project capture")


def send_until_pending(cluster: Cluster, numbers: list[int]) -> None:
    url = deployment(cluster)["addresses"][0]
    for number in numbers:
        predict(url, number)
    wait_for("the upload", lambda: deployment(cluster)["capture"]["pending_records"] == len(numbers))


def add_labels(cluster: Cluster, table: str) -> None:
    (ROOT / "labels.csv").write_text(table)
    cluster.run("deploy labels ranker ../labels.csv --project capture")


def predict(url: str, number: int) -> None:
    post(f"{url}predict", f"r{number}", {"customer": f"c{number}", "age": 30 + number, "email": "someone@example.com"})


def post(url: str, request_id: str, body: object) -> None:
    headers = {"Content-Type": "application/json", "X-Request-Id": request_id}
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT_S) as response:
        response.read()
