"""Fills the projects `hold`, `pending` and `seeds` with releases of the model `ranker`."""

from .cluster import ROOT, Cluster
from .deployments import start_until_approval, wait_only_serving


def before_snapshot(cluster: Cluster) -> None:
    hold_source_file(cluster)

    cluster.run("run -f ranker-approval.yaml --stage gate --wait --project pending")
    start_until_approval(cluster, "pending", quality=90)

    cluster.run("run -f ranker-seeds.yaml -p quality=70 --wait --project seeds")


def after_snapshot(cluster: Cluster) -> None:
    cluster.run("run -f ranker-seeds.yaml -p quality=80 --wait --project seeds")


def hold_source_file(cluster: Cluster) -> None:
    """Rolls back a release that changed only features.sh."""
    for gain in (0, 10):
        (ROOT / "project/features.sh").write_text(f"gain={gain}\n")
        cluster.run("run -f ranker-hold.yaml --wait --project hold")
    wait_only_serving(cluster, "hold", version=2)

    cluster.run("rollback ranker --reason complaints --yes --project hold")
    wait_only_serving(cluster, "hold", version=1)
