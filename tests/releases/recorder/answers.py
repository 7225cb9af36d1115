"""Records what the release answers about its stored state."""

import json
import re
from pathlib import Path
from typing import Any

from . import adoption, file_versions, regions, tracking
from .baselines import ANCHOR_PROJECTS, GROUP_PROJECTS
from .cluster import NODE, Cluster, wait_for
from .deployments import RUN_COUNTS
from .evaluations import PINNED_PROJECTS

RUNS = ["churn-1", "churn-2", "churn-3", "fails-1", "fails-2", "waits-1"]
# Answers that follow from the stored state. The test compares their values.
CORE_QUERIES = [
    "audit -n 0",
    "nodes ls",
    f"nodes get {NODE}",
    "deploy ls",
    "deploy get churn",
    "ps -a",
    *(f"{verb} {run}" for run in RUNS for verb in ("describe", "why", "events")),
    *(f"{verb} {run}" for run in RUNS[:3] for verb in ("artifacts ls", "metrics", "gate show")),
    "logs churn-1/train",
    "logs fails-2/train",
    "metrics churn-2/train --gpu",
    "metrics diff churn-1 churn-2",
    "watch churn-2",
    "models ls",
    "models get churn",
    "why churn@champion",
    "nodes maintenance ls",
    "user ls",
    "token ls",
    "secrets ls",
    "quota ls",
    "whoami",
    "backup schedule",
    "backup ls",
    "backup inspect ../state.backup",
    "backup verify ../state.backup --key ../server/sealing.key --blobs ../server/blobs",
]
STORED_QUERIES = [
    *CORE_QUERIES,
    *(f"deploy get ranker --project {project}" for project in RUN_COUNTS),
    "validate -f ranker-tiers.yaml",
    "results check rows.csv",
    "describe missing-1",
    "describe padding-1 --project padding",
    "nodes upgrade status",
    *(
        f"{query} --project {project}"
        for project in RUN_COUNTS
        for query in ("models get ranker", "events ranker", "lineage ranker@champion", "ps -a")
    ),
    *(
        f"{verb} ranker-{last} --project {project}"
        for project, last in RUN_COUNTS.items()
        for verb in ("describe", "events", "gate show")
    ),
    "deploy keys ls ranker --project alias",
    "describe pushed-1 --project ci",
    "datasets ls --project data",
    "datasets get reviews --project data",
    "datasets diff reviews@1 reviews@2 --project data",
    "lineage cleaned@2 --project data",
    "triggers ls --project data",
    "sweep show sweep-1 --all --project data",
    "describe resumes-1 --project data",
    "storage retention",
    *(f"releases ranker --project {project}" for project in (*RUN_COUNTS, "hold", "pending", "seeds")),
    *(f"models get ranker --project {project}" for project in ("hold", "pending", "seeds")),
    "describe ranker-2 --project seeds",
    "gate show ranker-2 --project seeds",
    "deploy get ranker --project capture",
    "datasets get traffic --project capture",
    "artifacts ls partial-1 --project data",
    "artifacts ls partial-2 --project data",
    "sso get",
    *(f"{query} --project {project}" for project in PINNED_PROJECTS for query in ("pin", "releases ranker")),
    "gate show ranker-1 --project test-snapshot",
    "describe ranker-2 --project server-log",
    "gate show ranker-2 --project server-log",
    *(f"deploy get ranker --project {project}" for project in ("server-snapshot", "committed", "published")),
    "releases ranker --project published",
    "projects",
    *(
        f"{query} --project {project}"
        for project in adoption.PROJECTS
        for query in ("describe ranker-2", "deploy get ranker")
    ),
    "describe ranker-1 --project init-log",
    *(
        f"{query} --project {project}"
        for project in regions.PROJECTS
        for query in ("releases ranker", "models get ranker", "describe ranker-2")
    ),
    *(f"deploy get {name} --project regions-log" for name in regions.DEPLOYMENTS),
    *(f"gate show ranker-3 --project {project}" for project in ANCHOR_PROJECTS),
    "gate diff ranker-3 --anchor --project anchor-log",
    *(f"gate show ranker-2 --project {project}" for project in GROUP_PROJECTS),
    "gate diff ranker-2 --project groups-log",
    *(f"{query} --project tiers" for query in ("describe ranker-2", "releases ranker", "models get ranker")),
    *(f"deploy get {name} --project tiers" for name in ("ranker", "ranker-staging")),
    *(f"gate show ranker-2/{stage} --project tiers" for stage in ("gate", "holdout")),
    *(f"{query} --project uploads" for query in ("deploy get ranker", "deploy keys ls", "datasets get photos")),
    *(f"{query} --project shards" for query in ("describe shards-2", "why shards-3", "pipelines")),
    *(
        f"{query} --project {project}"
        for project in file_versions.PROJECTS
        for query in ("describe adhoc-1", "artifacts ls adhoc-1", "describe adhoc-2", "triggers ls", "deploy get ranker")
    ),
]
# Answers about the host, the binary or the present moment. The test compares their keys and types.
LIVE_QUERIES = [
    "version",
    "cluster status",
    "cert ls",
    "top",
    "queue",
    "storage du",
    "cache ls",
    f"logs --system {NODE}",
    "config explain",
    "context ls",
    "explain RY0101",
    "plan -f ranker-tiers.yaml",
    "usage --since 2026-01-01",
    "doctor",
    f"doctor --node {NODE}",
]
LOGS = [
    "churn-1/prepare[0]",
    "churn-1/train",
    "churn-2/train",
    "churn-3/train",
    "fails-1/train",
    "fails-2/train",
    "waits-1/work",
]
ROUTES = [
    "/api/v1/status",
    "/api/v1/runs?all=true",
    "/api/v1/runs/churn-2",
    "/api/v1/nodes",
    f"/api/v1/nodes/{NODE}",
    "/api/v1/models",
    "/api/v1/models/churn",
    "/api/v1/deployments",
    "/api/v1/deployments/churn",
    "/api/v1/events",
    "/api/v1/me",
    "/api/v1/datasets?project=data",
    "/api/v1/datasets/reviews?project=data",
    "/api/v1/files?project=data&source=dataset:reviews@1",
    "/api/v1/log-lines/churn-2/train",
]


def metric_families(exposition: str) -> dict[str, Any]:
    """Returns the type and the label names of each family in Prometheus' text format."""
    families: dict[str, Any] = {}
    family: dict[str, Any] = {}
    for line in exposition.splitlines():
        if line.startswith("# TYPE "):
            _, _, name, kind = line.split()
            family = families[name] = {"type": kind, "labels": []}
        elif not line.startswith("#"):
            family["labels"] = sorted({*family["labels"], *re.findall(r'[{,](\w+)="', line)})
    return families


def shape(values: list[Any]) -> Any:
    """Merges JSON values into one that has all their keys, with type names in place of scalars."""
    first = values[0]
    if isinstance(first, dict):
        keys = sorted({key for value in values for key in value})
        return {key: shape([value[key] for value in values if key in value]) for key in keys}
    if isinstance(first, list):
        items = [item for value in values for item in value]
        return [shape(items)] if items else []
    return {str: "string", bool: "boolean", int: "number", float: "number"}.get(type(first), "null")


def record_logs_and_outputs(cluster: Cluster, out: Path) -> None:
    for task in LOGS:
        path = out / "logs" / task
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(cluster.run(f"logs {task} --raw"))
    for run in RUNS[:3]:
        cluster.run(f"artifacts get {run} --into {out}/outputs/{run}")


def record_answers(cluster: Cluster, out: Path) -> None:
    """Opens the stored directories again and takes the same steps as the test."""
    cluster.start_server()
    write_json(out / "answers.json", [cluster.answer(query) for query in STORED_QUERIES])
    write_json(out / "mlflow.json", tracking.answers(cluster))
    record_logs_and_outputs(cluster, out)

    cluster.start_agent()
    cluster.wait_state("waits-1 --project in-flight", "succeeded")
    for project in file_versions.PROJECTS:
        cluster.wait_state(f"ranker-2 --project {project}", "failed")
    probe = cluster.run("run -f probe.yaml -d").decode().strip()
    cluster.wait_state(probe, "succeeded")
    (out / "probe.txt").write_bytes(cluster.run(f"logs {probe}/probe --raw"))
    wait_for("the replica", lambda: '"ready": true' in json.dumps(cluster.json("deploy get churn")))
    base = f"https://{cluster.address}"
    shapes = {query: shape([cluster.answer(query)["json"]]) for query in LIVE_QUERIES}
    shapes |= {path: shape([json.loads(cluster.request(base + path))]) for path in ROUTES}
    write_json(out / "shapes.json", shapes)
    metrics = {
        "coordinator": metric_families(cluster.request(f"{base}/metrics?names=dcgm")),
        "agent": metric_families(cluster.request(f"http://{cluster.agent_metrics}/metrics?names=dcgm")),
    }
    write_json(out / "metrics.json", metrics)


def write_json(path: Path, value: object) -> None:
    path.write_text(json.dumps(value, indent=1, ensure_ascii=False) + "\n")
