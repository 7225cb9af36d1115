"""Logs runs and artifacts through MLflow's REST protocol, in the project `data`."""

import json
from typing import Any

from .cluster import Cluster

API = "/mlflow/data/api/2.0"
START_MS = 1_700_000_000_000


def post(cluster: Cluster, call: str, **fields: object) -> Any:
    url = f"https://{cluster.address}{API}/mlflow/{call}"
    return json.loads(cluster.request(url, "POST", json.dumps(fields).encode()))


def log_run(cluster: Cluster, name: str, is_finished: bool) -> None:
    """Creates an experiment and a run, both with this name."""
    experiment_id = post(cluster, "experiments/create", name=name)["experiment_id"]
    info = post(cluster, "runs/create", experiment_id=experiment_id, run_name=name, start_time=START_MS)["run"]["info"]

    post(
        cluster,
        "runs/log-batch",
        run_id=info["run_id"],
        metrics=[{"key": "loss", "value": 1 / step, "step": step, "timestamp": START_MS + step} for step in (1, 2, 4)],
        params=[{"key": "lr", "value": "0.01"}],
        tags=[{"key": "team", "value": "search"}],
    )
    cluster.request(f"https://{cluster.address}{artifact_route(info)}", "PUT", json.dumps({"run": name}).encode())

    if is_finished:
        post(cluster, "runs/update", run_id=info["run_id"], status="FINISHED", end_time=START_MS + 10)


def artifact_route(info: dict[str, str]) -> str:
    folder = info["artifact_uri"].removeprefix("mlflow-artifacts:").strip("/")
    return f"{API}/mlflow-artifacts/artifacts/{folder}/reports/summary.json"


def answers(cluster: Cluster) -> dict[str, Any]:
    """Returns the responses that describe every run, by route."""
    experiments = post(cluster, "experiments/search", max_results=10)["experiments"]
    runs = post(cluster, "runs/search", experiment_ids=[experiment["experiment_id"] for experiment in experiments])["runs"]

    routes = []
    for info in (run["info"] for run in runs):
        routes += [
            f"{API}/mlflow/experiments/get?experiment_id={info['experiment_id']}",
            f"{API}/mlflow/runs/get?run_id={info['run_id']}",
            f"{API}/mlflow/metrics/get-history?run_id={info['run_id']}&metric_key=loss",
            f"{API}/mlflow/artifacts/list?run_id={info['run_id']}&path=reports",
            artifact_route(info),
        ]
    return {route: json.loads(cluster.request(f"https://{cluster.address}{route}")) for route in routes}
