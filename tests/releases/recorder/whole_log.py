"""Creates a raft log without a snapshot that begins under release 0.1.0, and continues under the recorded binary.

Each of the projects `old`, `before` and `after` releases two models and rolls the second back: under 0.1.0, and under the
recorded binary before and after `cluster finalize`. A third run then has the rolled-back weights, which
go out in `before`, and wait in the two projects that submit it after `finalize`.
"""

from pathlib import Path

from . import data, deployments, tiers
from .answers import CORE_QUERIES, record_logs_and_outputs, write_json
from .cluster import ROOT, Cluster, wait_for
from .state import create_cluster, keep_everything, snapshot_files, start_waiting_run

PROJECTS = ["old", "before", "after"]
QUERIES = [
    *CORE_QUERIES,
    *(
        f"{query} --project {project}"
        for project in (*PROJECTS, "tiers")
        for query in ("ps -a", "models get ranker", "deploy get ranker", "events ranker", "releases ranker", "pin")
    ),
    *(
        f"{verb} ranker-{number} --project {project}"
        for project in PROJECTS
        for number in (1, 2, 3)
        for verb in ("describe", "gate show")
    ),
    "describe adhoc-1",
    "datasets get reviews --project data",
    "lineage cleaned@1 --project data",
    "triggers ls --project data",
    "storage retention",
]


def populate(cluster: Cluster, next_binary: Path) -> None:
    # Release 0.1.0 knows only version 1.
    pipeline = ROOT / "project/ranker.yaml"
    pipeline.write_text(pipeline.read_text().replace("\nversion: 2", "\nversion: 1"))

    create_cluster(cluster)
    cluster.run("run -f churn.yaml --wait")
    cluster.run("run -f fails.yaml --wait", code=1)
    cluster.run("run -f churn.yaml -p quality=90 --wait")
    cluster.run("run --name adhoc -- echo hello")
    cluster.run("models alias churn@baseline 1")
    release_and_roll_back(cluster, "old")
    start_waiting_run(cluster, "default")

    upgrade(cluster, next_binary)
    cluster.run("cancel waits-1 --reason superseded")
    cluster.wait_state("waits-1", "cancelled")
    cluster.run("run -f fails.yaml --wait", code=1)
    release_and_roll_back(cluster, "before")
    submit_rolled_back_model(cluster, "before", decision="promoted")

    cluster.run("cluster finalize --yes")
    keep_everything(cluster)
    cluster.run("run -f churn.yaml -p quality=40 --wait", code=7)
    submit_rolled_back_model(cluster, "old", decision="waiting")
    release_and_roll_back(cluster, "after")
    submit_rolled_back_model(cluster, "after", decision="waiting")
    tiers.before_snapshot(cluster)
    tiers.after_snapshot(cluster)
    data.before_snapshot(cluster)

    cluster.run("backup save ../state.backup")
    cluster.power_off()
    if snapshot_files():
        raise RuntimeError("a snapshot covers log entries that the test must replay")


def upgrade(cluster: Cluster, next_binary: Path) -> None:
    """Replaces the coordinator and the agent. Their workers keep running."""
    cluster.stop("agent")
    cluster.stop("server")
    next_binary.replace(ROOT / "runyard")

    cluster.start_server()
    cluster.start_agent()


def release_and_roll_back(cluster: Cluster, project: str) -> None:
    for quality in (80, 90):
        cluster.run(f"run -f ranker.yaml -p quality={quality} --wait --project {project}")
    deployments.wait_only_serving(cluster, project, version=2)

    cluster.run(f"rollback ranker --yes --project {project}")
    deployments.wait_only_serving(cluster, project, version=1)


def submit_rolled_back_model(cluster: Cluster, project: str, decision: str) -> None:
    cluster.run(f"run -f ranker.yaml -p quality=90 -d --project {project}")
    query = f"gate show ranker-3 --project {project}"
    wait_for(f"the decision in {project}", lambda: cluster.answer(query)["json"].get("decision") == decision)


def record_answers(cluster: Cluster, out: Path) -> None:
    cluster.start_server()
    write_json(out / "answers.json", [cluster.answer(query) for query in QUERIES])
    record_logs_and_outputs(cluster, out)
