"""Publishes two models in the project `published`, and adds tables of their predictions.

The prediction `pN` is that for the customer `cN`, whose age is 30 + N.
"""

from .cluster import ROOT, Cluster


def before_snapshot(cluster: Cluster) -> None:
    cluster.run("run -f ranker-publish.yaml --wait --project published")
    add_predictions(cluster, [1, 2])
    add_label(cluster, 1)
    # Without an alias, this version would be dropped some time after the next one.
    cluster.run("datasets alias scores@first 1 --project published")


def after_snapshot(cluster: Cluster) -> None:
    cluster.run("run -f ranker-publish.yaml -p quality=90 --wait --project published")
    add_predictions(cluster, [3, 4])
    add_label(cluster, 3)


def add_predictions(cluster: Cluster, numbers: list[int]) -> None:
    rows = "".join(f"p{number},c{number},{30 + number},1\n" for number in numbers)
    (ROOT / "predictions.csv").write_text(f"request_id,customer,age,prediction\n{rows}")
    cluster.run("deploy predictions ranker ../predictions.csv --project published")


def add_label(cluster: Cluster, number: int) -> None:
    (ROOT / "labels.csv").write_text(f"request_id,label\np{number},1\n")
    cluster.run("deploy labels ranker ../labels.csv --project published")
