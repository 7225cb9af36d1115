"""Leaves a release in production in the project `tiers`, and a second one that has reached only staging."""

from .cluster import PROJECT, Cluster
from .deployments import wait_only_serving


def before_snapshot(cluster: Cluster) -> None:
    rows = "".join(f"{customer},{customer % 2}\n" for customer in range(200))
    (PROJECT / "test.csv").write_text(f"customer,left\n{rows}")
    cluster.run("run -f ranker-tiers.yaml --wait --project tiers")


def after_snapshot(cluster: Cluster) -> None:
    cluster.run("run -f ranker-tiers.yaml -p quality=90 --stage staging --wait --project tiers")
    wait_only_serving(cluster, "tiers", version=2, name="ranker-staging")
