"""Runs a window of days in the project `shards`, with a task for each day, and leaves a day that failed."""

from .cluster import ROOT, Cluster


def before_snapshot(cluster: Cluster) -> None:
    add_day(cluster, 1)
    add_day(cluster, 2)
    cluster.run("run -f shards.yaml --days day=2026-03-02 --project shards")


def after_snapshot(cluster: Cluster) -> None:
    add_day(cluster, 3)
    cluster.run("run -f shards.yaml --days day=2026-03-03..2026-03-04 --parallel 1 --project shards", code=1)


def add_day(cluster: Cluster, day: int) -> None:
    folder = ROOT / f"events/dt=2026-03-0{day}"
    folder.mkdir(parents=True)
    (folder / "rows.txt").write_text(f"day {day}\n")
    cluster.run("datasets add events ../events --project shards")
