"""Captures uploaded files in the project `uploads`, whose deployment takes only the project's keys.

The request `uN` uploads a file that ends in `photo N`.
"""

import urllib.request
from typing import Any

from .cluster import ROOT, TIMEOUT_S, Cluster, wait_for

PNG_SIGNATURE = b"\x89PNG\r\n\x1a\n"


def before_snapshot(cluster: Cluster) -> None:
    cluster.run("models add ranker models --project uploads")
    cluster.run("models alias ranker@champion 1 --project uploads")
    cluster.run("run -f ranker-uploads.yaml --wait --project uploads")
    add_key(cluster, "support")
    cluster.run("deploy keys require ranker --project uploads")

    upload_until_pending(cluster, 1, "support")
    (ROOT / "labels.csv").write_text("request_id,label\nu1,1\n")
    cluster.run("deploy labels ranker ../labels.csv --project uploads")


def after_snapshot(cluster: Cluster) -> None:
    add_key(cluster, "kiosk")
    upload_until_pending(cluster, 2, "kiosk")

    def counted_keys() -> list[str]:
        return [item["key"] for item in cluster.json("usage")["requests"]["items"] if item["project"] == "uploads"]

    wait_for("the usage of both keys", lambda: len(counted_keys()) == 2)


def add_key(cluster: Cluster, name: str) -> None:
    (ROOT / "keys" / name).write_bytes(cluster.run(f"deploy keys add --project-wide {name} --project uploads"))


def deployment(cluster: Cluster) -> Any:
    return cluster.json("deploy get ranker --project uploads")


def upload_until_pending(cluster: Cluster, number: int, key_name: str) -> None:
    url = deployment(cluster)["addresses"][0]
    key = (ROOT / "keys" / key_name).read_text().strip()
    headers = {"Content-Type": "image/png", "X-Request-Id": f"u{number}", "Authorization": f"Bearer {key}"}
    request = urllib.request.Request(f"{url}predict", PNG_SIGNATURE + f"photo {number}".encode(), headers)

    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT_S) as response:
        response.read()
    wait_for("the upload", lambda: deployment(cluster)["capture"]["pending_records"] == 1)
