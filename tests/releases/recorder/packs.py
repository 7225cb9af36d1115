"""Uploads so many packs to the project `packs` that the coordinator writes its chunk index to disk."""

from .cluster import ROOT, Cluster, wait_for

# The index stays in memory until it has this many packs.
BUFFERED_PACKS = 256
INDEX = ROOT / "server/blob-cache/index"


def before_snapshot(cluster: Cluster) -> None:
    add_pack(cluster, "kept", "indexed")
    for number in range(BUFFERED_PACKS):
        add_pack(cluster, "filler", f"filler {number}")
    wait_for("the chunk index", lambda: list(INDEX.glob("chunks-*.db")))

    # These packs stay in the store and in the index until a collection.
    cluster.run("datasets rm filler --all --yes --project packs")


def after_snapshot(cluster: Cluster) -> None:
    add_pack(cluster, "kept", "not indexed")


def add_pack(cluster: Cluster, dataset: str, text: str) -> None:
    """Uploads five new chunks that compress well. An upload of up to 1 MiB would go to a journal instead."""
    (ROOT / "pack").mkdir(exist_ok=True)
    for part in range(5):
        (ROOT / f"pack/{part}.txt").write_text(f"{text}, part {part}".ljust(250_000))
    cluster.run(f"datasets add {dataset} ../pack --project packs")
