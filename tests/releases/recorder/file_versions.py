"""Fills the projects `version-1` and `version-2` with what a file of that version leaves behind.

Each gets two ad hoc runs, a data trigger, a live revision, and a run whose training is under way.
The project `version-3` gets only the trigger.
"""

import shlex
import shutil
from pathlib import Path

from .cluster import PROJECT, ROOT, Cluster, wait_for

PROJECTS = ["version-1", "version-2"]
AD_HOC = '. ./rules.sh; echo "ad hoc under $rules rules" | tee rules.txt'


def before_snapshot(cluster: Cluster) -> None:
    fill_project(cluster, version=1)
    add_trigger(cluster, "version-3", create_checkout("version-3", version=3))


def after_snapshot(cluster: Cluster) -> None:
    fill_project(cluster, version=2)


def create_checkout(project: str, version: int) -> Path:
    checkout = ROOT / "checkouts" / project
    shutil.copytree(PROJECT / "rules", checkout)
    shutil.copy(PROJECT / "score.sh", checkout)
    for pipeline in checkout.glob("*.yaml"):
        pipeline.write_text(pipeline.read_text().replace("version: 1", f"version: {version}"))
    return checkout


def fill_project(cluster: Cluster, version: int) -> None:
    project = f"version-{version}"
    checkout = create_checkout(project, version)

    ad_hoc = f"run --project {project} --name adhoc --pipeline-version {version} --cpus 0.1 --memory 64MB"
    cluster.run(f"{ad_hoc} --out rules=rules.txt -- {shlex.quote(AD_HOC)}", cwd=checkout)
    cluster.run(f"{ad_hoc} -- {shlex.quote(f'{AD_HOC}; exit 3')}", code=1, cwd=checkout)

    add_trigger(cluster, project, checkout)

    cluster.run(f"run --wait --project {project}", cwd=checkout)
    leave_training(cluster, project, checkout)


def add_trigger(cluster: Cluster, project: str, checkout: Path) -> None:
    (ROOT / "counted").mkdir(exist_ok=True)
    (ROOT / "counted/rows.txt").write_text("good\n")
    cluster.run(f"datasets add reviews ../counted --project {project}")

    secrets = {"HOOK_URL": f"https://{cluster.address}/hook", "HOOK_KEY": "test-only-signing-key"}
    for name, value in secrets.items():
        cluster.run(f"secrets set {name} --project {project}", stdin=value)
    cluster.run(f"run -f counts.yaml --wait --project {project}", cwd=checkout)
    # Another program may have this port when the recording is opened.
    cluster.run(f"secrets rm HOOK_URL --yes --project {project}")


def leave_training(cluster: Cluster, project: str, checkout: Path) -> None:
    """Starts a run that has saved a checkpoint when the recording ends. Its gate must evaluate the champion again."""
    test = checkout / "score.sh"
    test.write_text(test.read_text().replace("200 examples", "300 examples").replace("seq 0 199", "seq 0 299"))
    cluster.run(f"run -p quality=90 -d --project {project}", cwd=checkout)

    def has_checkpoint() -> bool:
        stages = cluster.json(f"describe ranker-2 --project {project}")["stages"]
        return any(attempt.get("saved") for task in stages[0]["tasks"] for attempt in task["attempts"])

    wait_for("the checkpoint", has_checkpoint)
