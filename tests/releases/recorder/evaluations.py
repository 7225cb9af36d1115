"""Leaves champions of version 3 files: with `test:`, with `server:`, and with a committed file at the model's path."""

from .cluster import Cluster
from .deployments import wait_only_serving

PINNED_PROJECTS = ["test-snapshot", "test-log", "server-snapshot", "server-log"]


def before_snapshot(cluster: Cluster) -> None:
    release_and_pin(cluster, "test-snapshot")
    release_and_roll_back(cluster, "server-snapshot")

    cluster.run("run -f ranker-committed.yaml --wait --project committed")


def after_snapshot(cluster: Cluster) -> None:
    release_and_pin(cluster, "test-log")
    release_and_roll_back(cluster, "server-log")

    cluster.run("run -f ranker-committed.yaml -p quality=90 --wait --project committed")
    wait_only_serving(cluster, "committed", version=2)


def release_and_pin(cluster: Cluster, project: str) -> None:
    cluster.run(f"run -f ranker-test.yaml --wait --project {project}")
    cluster.run(f"pin ranker@champion --reason freeze --project {project}")


def release_and_roll_back(cluster: Cluster, project: str) -> None:
    """Deploys two models and rolls the second back, which pins the deployment."""
    cluster.run(f"run -f ranker-server.yaml --wait --project {project}")
    cluster.run(f"run -f ranker-server.yaml -p quality=85 --wait --project {project}")
    wait_only_serving(cluster, project, version=2)

    cluster.run(f"rollback ranker --reason complaints --yes --project {project}")
    wait_only_serving(cluster, project, version=1)
