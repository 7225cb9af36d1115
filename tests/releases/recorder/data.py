"""Fills the project `data`: datasets, a data trigger, trees with links, a sweep, a checkpoint and partial outputs."""

from .cluster import ROOT, Cluster, wait_for


def before_snapshot(cluster: Cluster) -> None:
    add_reviews(cluster, "good")
    cluster.run("datasets alias reviews@train 1 --project data")
    cluster.run("run -f clean.yaml --wait --project data")

    cluster.run("run -f sweep.yaml --wait --project data")

    leave_partial_output(cluster, 1)


def after_snapshot(cluster: Cluster) -> None:
    add_reviews(cluster, "better")
    wait_for("the triggered run", lambda: cluster.call("describe clean-2 --project data").returncode == 0)
    cluster.wait_state("clean-2 --project data", "succeeded")

    cluster.run("sweep extend sweep-1 --trials 1 --project data")
    cluster.wait_state("sweep-1 --project data", "succeeded")

    cluster.run("run -f resumes.yaml --wait --project data", code=1)

    leave_partial_output(cluster, 2)


def leave_partial_output(cluster: Cluster, number: int) -> None:
    cluster.run(f"run -f partial.yaml -p rows={number} --wait --project data", code=1)
    wait_for("the partial output", lambda: cluster.json(f"artifacts ls partial-{number} --project data")["kept"])


def add_reviews(cluster: Cluster, text: str) -> None:
    (ROOT / "reviews").mkdir(exist_ok=True)
    (ROOT / "reviews/rows.txt").write_text(f"{text}\n")
    cluster.run(f"datasets add reviews ../reviews -m {text} --project data")
