"""Creates the cluster, and spreads its state over the archive, a snapshot and the log."""

import json
import os
from pathlib import Path

from . import (
    adoption,
    baselines,
    capture,
    data,
    deployments,
    evaluations,
    file_versions,
    packs,
    published,
    regions,
    releases,
    repository,
    shards,
    sign_on,
    tiers,
    tracking,
    uploads,
)
from .cluster import NODE, ROOT, Cluster, wait_for

SECRET = "test-only-secret-value"


def create_cluster(cluster: Cluster) -> None:
    created = cluster.json(f"server init --dir {ROOT}/server")
    (ROOT / "ca.pem").write_text(created["ca_pem"])
    cluster.start_server()
    join = cluster.json(f"token create agent {NODE}")["token"]
    cluster.start_agent(f"--join {join}@{cluster.address}")
    wait_for("the node", lambda: cluster.run("nodes ls -q"))
    cluster.run("secrets set API_KEY", stdin=SECRET)
    cluster.run("user set alice --role submitter --project default")
    (ROOT / "alice.token").write_text(cluster.json("token create user alice")["token"])
    cluster.run("quota set default --runs 50 --gpus 2 --stored 1GB")
    cluster.run(f"nodes label {NODE} disk=nvme")
    # One scheduled backup, and no more: later ones would change the answers as time passes.
    cluster.run("backup schedule --every 1s --keep 1")
    wait_for("a scheduled backup", lambda: cluster.json("backup ls")["items"])
    cluster.run("backup schedule --off")


def keep_everything(cluster: Cluster) -> None:
    cluster.run("storage retention --all-projects --outputs never --checkpoints never --logs never --cache never")
    cluster.run("storage retention --all-projects --partial never")


def force_archive(cluster: Cluster) -> None:
    """Finishes more tasks than the state keeps, which moves the runs so far to the archive."""
    stage = {"run": "true", "if": "false", "matrix": {"axes": {"n": list(range(2700))}}}
    filler = {"version": 1, "name": "filler", "stages": {"a": stage, "b": stage}}
    cluster.run("run -f - -d --project filler", stdin=json.dumps(filler))
    cluster.wait_state("filler-1 --project filler", "ended")
    # The last run of a project is never archived.
    filler["stages"] = {"a": {"run": "true", "if": "false"}}
    cluster.run("run -f - -d --project filler", stdin=json.dumps(filler))
    wait_for("the archive", lambda: cluster.json("backup save ../scratch.backup")["runs"] <= 2)

    # The coordinator keeps a copy of each saved backup. These would only enlarge the recording.
    for copy in (ROOT / "server/blobs/saved-backups").iterdir():
        copy.unlink()


def snapshot_files() -> set[Path]:
    return set((ROOT / "server").glob("**/*.snap"))


def force_snapshot(cluster: Cluster) -> None:
    """Fills the raft log with runs that compress well until a snapshot is due, then deletes them."""
    stages = {f"s{n}": {"run": ": " + "x" * 60_000, "if": "false"} for n in range(12)}
    padding = json.dumps({"version": 1, "name": "padding", "stages": stages})
    runs: list[str] = []
    while not snapshot_files():
        if len(runs) == 30:
            raise RuntimeError("the coordinator takes no snapshot")
        runs.append(cluster.run("run -f - -d --project padding", stdin=padding).decode().strip())
        cluster.wait_state(f"{runs[-1]} --project padding", "ended")
    cluster.run(f"rm --yes --project padding {' '.join(runs)}")


def start_waiting_run(cluster: Cluster, project: str) -> Path:
    """Starts waits.yaml and returns the stage's working directory."""
    cluster.run(f"run -f waits.yaml -d --project {project}")
    cluster.wait_state(f"waits-1 --project {project}", "running")

    def workspaces() -> list[str]:
        # Unlike `glob`, `os.walk` tolerates folders that the agent renames meanwhile.
        return [folder for folder, _, files in os.walk(ROOT / "agent") if "waiting" in files]

    wait_for("the stage", workspaces)
    return Path(workspaces()[0])


def populate(cluster: Cluster) -> None:
    """Creates the state: first what is archived, then what the snapshot has, then log entries."""
    keep_everything(cluster)
    cluster.run("run -f churn.yaml --wait")
    cluster.run("run -f fails.yaml --wait", code=1)
    cluster.run("run -f churn.yaml -p quality=90 --wait")
    force_archive(cluster)

    cluster.run("run -f fails.yaml --wait", code=1)
    cluster.run("models alias churn@baseline 1")
    deployments.before_snapshot(cluster)
    releases.before_snapshot(cluster)
    capture.before_snapshot(cluster)
    evaluations.before_snapshot(cluster)
    published.before_snapshot(cluster)
    adoption.before_snapshot(cluster)
    regions.before_snapshot(cluster)
    baselines.before_snapshot(cluster)
    tiers.before_snapshot(cluster)
    uploads.before_snapshot(cluster)
    shards.before_snapshot(cluster)
    file_versions.before_snapshot(cluster)
    packs.before_snapshot(cluster)
    sign_on.before_snapshot(cluster)
    data.before_snapshot(cluster)
    tracking.log_run(cluster, "finished", is_finished=True)
    forge = repository.connect(cluster)
    force_snapshot(cluster)
    snapshots = snapshot_files()

    deployments.after_snapshot(cluster)
    releases.after_snapshot(cluster)
    capture.after_snapshot(cluster)
    evaluations.after_snapshot(cluster)
    published.after_snapshot(cluster)
    adoption.after_snapshot(cluster)
    regions.after_snapshot(cluster)
    baselines.after_snapshot(cluster)
    tiers.after_snapshot(cluster)
    uploads.after_snapshot(cluster)
    shards.after_snapshot(cluster)
    file_versions.after_snapshot(cluster)
    packs.after_snapshot(cluster)
    sign_on.after_snapshot(cluster)
    data.after_snapshot(cluster)
    tracking.log_run(cluster, "open", is_finished=False)
    repository.push_and_pause(cluster, forge)
    cluster.run("run -f churn.yaml -p quality=40 --wait", code=7)
    workspace = start_waiting_run(cluster, "default")
    cluster.run("cancel waits-1 --reason superseded")
    cluster.wait_state("waits-1", "cancelled")
    wait_for("the cleanup", lambda: not (workspace / "waiting").exists())
    cluster.run(f"nodes maintenance {NODE} --at 2200-01-01T00:00:00Z --for 1h --reason firmware")
    cluster.run("user set bob --role viewer --all-projects")
    cluster.run(f"token revoke --yes {cluster.json('token create user bob')['id']}")
    cluster.run("backup save ../state.backup")

    # One stage ends while the agent is down, so its log and result exist only in the shim's files.
    workspace = start_waiting_run(cluster, "in-flight")
    capture.stop_server_and_fill_spool(cluster)
    cluster.stop("agent")
    (workspace / "go").touch()
    status = next((ROOT / "agent/workers").glob("*waits-1*")) / "status"
    wait_for("the shim to record the exit", status.exists)
    cluster.power_off()

    if snapshot_files() != snapshots:
        raise RuntimeError("a later snapshot covers the log entries that the test must replay")
