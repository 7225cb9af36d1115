"""The three things that can be checked: this user's workstation, a cluster of a saved context, and simulated GPUs."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import ExitStack, suppress

from cluster import Cluster, Document, Failed

WORKSTATION = "dev-workstation"


def use_workstation(cluster: Cluster, stack: ExitStack) -> None:
    """Starts the workstation unless it runs. Only then does `stack` stop it."""
    if cluster.call("dev", "--workstation", "--status").returncode != 0:
        # Without --yes, the workstation stays if someone has started a run meanwhile.
        stack.callback(cluster.clean_up, "dev", "--workstation", "--stop")
        print("starting the workstation ...", file=sys.stderr, flush=True)
        cluster.text("dev", "--workstation")
    cluster.flags.append(f"--context={WORKSTATION}")


def use_simulated_gpus(cluster: Cluster, stack: ExitStack, count: int) -> None:
    """Starts a temporary cluster, which `stack` stops."""
    # `runyard dev` saves a context, which must not replace the user's.
    cluster.environment.update({f"XDG_{name}_HOME": str(cluster.directory / name.lower()) for name in ("CONFIG", "CACHE", "DATA")})
    command = [cluster.binary, "dev", "--json", "--agents=1", f"--gpus={count}", "--port=0", "--gateway-port=0"]
    out, log = cluster.directory / "dev.out", cluster.directory / "dev.log"
    with out.open("w") as stdout, log.open("w") as stderr:
        # In a session of its own, Ctrl-C does not reach the process, so it is stopped in order.
        process = subprocess.Popen(command, cwd=cluster.work, env=cluster.environment, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, start_new_session=True)
    stack.callback(process.wait)
    stack.callback(process.terminate)

    def has_started() -> bool:
        if process.poll() is not None:
            raise Failed(f"`runyard dev` has exited:\n{log.read_text(errors='replace')}")
        with suppress(ValueError):
            return bool(json.loads(out.read_text())) and any(node["liveness"] == "ready" for node in cluster.nodes())
        return False

    cluster.wait_for("the cluster to start", has_started)


def choose_node(cluster: Cluster, stack: ExitStack, name: str | None) -> Document:
    """Makes the checks' stages run on the node of that name, or on the only one with GPUs, and returns it."""
    nodes = cluster.known_nodes = cluster.nodes()
    candidates = [node["name"] for node in nodes if node["devices"] or len(nodes) == 1]
    if name is None and len(candidates) != 1:
        raise Failed(f"the cluster has {len(candidates)} nodes with GPUs; choose one of `runyard nodes ls` with --node")
    cluster.node_name = name or candidates[0]
    node = cluster.node()
    if (node["liveness"], node["eligibility"]) != ("ready", "open"):
        raise Failed(f"the node takes no work, because it is {node['liveness']} and {node['eligibility']}")

    if len(nodes) > 1:
        # A stage can select a node only by a label.
        stack.callback(cluster.clean_up, "nodes", "label", cluster.node_name, f"{cluster.unique_name}-")
        cluster.text("nodes", "label", cluster.node_name, f"{cluster.unique_name}=yes")
        cluster.labels = {cluster.unique_name: "yes"}
    return node
