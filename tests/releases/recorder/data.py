"""Fills the project `data`: datasets, a data trigger, trees with links, a sweep and a version 2 checkpoint."""

from .cluster import ROOT, Cluster, wait_for


def before_snapshot(cluster: Cluster) -> None:
    add_reviews(cluster, "good")
    cluster.run("datasets alias reviews@train 1 --project data")
    cluster.run("run -f clean.yaml --wait --project data")

    cluster.run("run -f sweep.yaml --wait --project data")


def after_snapshot(cluster: Cluster) -> None:
    add_reviews(cluster, "better")
    wait_for("the triggered run", lambda: cluster.call("describe clean-2 --project data").returncode == 0)
    cluster.wait_state("clean-2 --project data", "succeeded")

    cluster.run("sweep extend sweep-1 --trials 1 --project data")
    cluster.wait_state("sweep-1 --project data", "succeeded")

    cluster.run("run -f resumes.yaml --wait --project data", code=1)


def add_reviews(cluster: Cluster, text: str) -> None:
    (ROOT / "reviews").mkdir(exist_ok=True)
    (ROOT / "reviews/rows.txt").write_text(f"{text}\n")
    cluster.run(f"datasets add reviews ../reviews -m {text} --project data")
