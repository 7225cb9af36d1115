#!/usr/bin/env python3
"""Checks Runyard on the GPUs of this workstation or of a cluster's node, and prints a report.

Exit code 0: all passed. 1: something failed. 3: nothing failed, but something was not checked.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import node_choice
import report
from checks import DEFAULT_IMAGE, Checks
from cluster import Cluster, Document, Failed, NotChecked, fake_driver_variables

PASSED, FAILED, NOT_CHECKED = "passed", "FAILED", "not checked"

# Each check, with the remedy for its failure.
CHECKS: dict[str, tuple[Callable[[Checks], str], str]] = {
    "doctor": (Checks.doctor, "follow the advice above"),
    "stage-user": (Checks.stage_user, "let the stage user write there, or change that variable for the agent; the node also needs `python3`"),
    "devices": (Checks.devices, "run `nvidia-smi` as the stage user; docs/reference/health.md explains each fault of a GPU"),
    "second-gpu": (Checks.second_gpu, "report it; until then, give each stage all GPUs, because two stages could use the same one"),
    "ad-hoc": (Checks.ad_hoc, "report it"),
    "telemetry": (Checks.telemetry, "stop other programs on the GPU and check again; if it persists, report it with `nvidia-smi -q`"),
    "container": (Checks.container, "install the NVIDIA Container Toolkit and generate its CDI file, as in docs/reference/host-setup.md"),
    "data-loader": (Checks.data_loader, "use --venv with a PyTorch for this driver; if a worker failed, check TMPDIR and the size of /dev/shm"),
    "all-reduce": (Checks.all_reduce, "use --venv with a PyTorch for this driver; set NCCL_DEBUG=INFO for details, or NCCL_P2P_DISABLE=1 if it hangs"),
    "nccl-hidden": (Checks.nccl_hidden, "fix `all-reduce` first if that failed too; otherwise report it, and give NCCL all GPUs or an `image:`"),
    "vllm": (Checks.vllm, "report it, unless vLLM fails in a shell too; an `image:` may avoid the fault"),
    "resume": (Checks.resume, "see whether `nvidia-smi` still lists the killed process, and whether the disk is full; otherwise report it"),
    "serve": (Checks.serve, "fix `devices` first if that failed too; otherwise report it with this table"),
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    targets = parser.add_mutually_exclusive_group()
    targets.add_argument("--context", metavar="NAME", help="check a cluster of `runyard context ls`, instead of this user's workstation")
    targets.add_argument("--simulate", type=int, metavar="N", help="try this script with N simulated GPUs; nothing then counts as passed")
    parser.add_argument("--node", metavar="NAME", help="the node to check, if several have GPUs")
    parser.add_argument("--project", metavar="NAME", help="the project to run in, whose stage user is checked (default: the context's)")
    parser.add_argument("--only", action="append", choices=list(CHECKS), help="run only this check; may be repeated")
    parser.add_argument("--image", help=f"an image with python3 for the container (default: {DEFAULT_IMAGE})")
    parser.add_argument("--venv", type=os.path.abspath, help="an environment on the node with PyTorch, and perhaps vLLM, instead of downloading PyTorch")
    parser.add_argument("--timeout", type=int, default=180, metavar="SECONDS", help="for each step; PyTorch and vLLM get three times as long")
    parser.add_argument("--runyard", default="runyard", metavar="PATH", help="the binary")
    arguments = parser.parse_args()

    binary = shutil.which(arguments.runyard)
    if binary is None:
        parser.error(f"cannot find `{arguments.runyard}`; install Runyard, or name its binary with --runyard")
    if arguments.timeout < 1:
        parser.error("--timeout must be at least 1")
    arguments.runyard = os.path.abspath(binary)
    return arguments


def outcome(name: str, checks: Checks) -> tuple[str, str]:
    check, remedy = CHECKS[name]
    try:
        found = check(checks)
    except NotChecked as reason:
        return NOT_CHECKED, str(reason)
    except (Failed, TimeoutError) as fault:
        return FAILED, f"{fault}\nremedy: {remedy}"
    except Exception as error:  # noqa: BLE001 - a fault of one check must not hide the others
        return FAILED, f"the check itself broke: {error!r}\nremedy: report it with this table"

    if checks.cluster.is_simulated:
        return NOT_CHECKED, f"the GPUs were simulated; with them, {found}"
    if variables := fake_driver_variables():
        return NOT_CHECKED, f"the driver was simulated ({', '.join(variables)}); with it, {found}"
    return PASSED, found


def describe(cluster: Cluster, node: Document, kind: str) -> dict[str, str]:
    versions = cluster.json("version")
    models = Counter(f"{gpu['model']} (driver {gpu['driver'] or 'none'}, CUDA {gpu['cuda'] or 'none'})" for gpu in node["devices"])
    return {
        "runyard": f"{kind}; client {versions['client']['version']}, coordinator {versions['coordinator']['version']}, agent {node['version']}",
        "GPUs": ", ".join(f"{count} x {model}" for model, count in models.items()) or "none",
        "isolation": node["isolation"],
    }


def run_checks(arguments: argparse.Namespace, cluster: Cluster, stack: ExitStack, facts: dict[str, str], results: dict[str, tuple[str, str]]) -> None:
    is_workstation = arguments.simulate is None and arguments.context in (None, node_choice.WORKSTATION)
    try:
        if arguments.simulate is not None:
            node_choice.use_simulated_gpus(cluster, stack, arguments.simulate)
        elif is_workstation:
            node_choice.use_workstation(cluster, stack)
        else:
            cluster.flags.append(f"--context={arguments.context}")
        cluster.flags += [f"--project={arguments.project}"] if arguments.project else []
        node = node_choice.choose_node(cluster, stack, arguments.node)
        cluster.is_simulated = any(gpu["simulated"] for gpu in node["devices"])
        facts.update(describe(cluster, node, "workstation" if is_workstation else "cluster"))
    except (Failed, TimeoutError) as error:
        results["cluster"] = (FAILED, str(error))
        results.update(dict.fromkeys(CHECKS, (NOT_CHECKED, "no node to check")))
        return

    checks = Checks(cluster, arguments.image, arguments.venv, is_workstation, facts)
    for name in CHECKS:
        if arguments.only and name not in arguments.only:
            results[name] = (NOT_CHECKED, "left out by --only")
            continue
        print(f"checking {name} ...", file=sys.stderr, flush=True)
        results[name] = outcome(name, checks)
        # The runs of a failed check stay, for their logs.
        if cluster.runs and results[name][0] != FAILED:
            cluster.clean_up("rm", "--yes", *cluster.runs)
        cluster.runs.clear()


def main() -> int:
    arguments = parse_arguments()
    facts: dict[str, str] = {}
    results = dict.fromkeys(CHECKS, (NOT_CHECKED, "interrupted"))
    stop_signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    for number in stop_signals:
        signal.signal(number, signal.default_int_handler)

    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="runyard-check-"))
        cluster = Cluster(arguments.runyard, Path(directory), arguments.timeout)
        with suppress(KeyboardInterrupt):
            run_checks(arguments, cluster, stack, facts, results)
        for number in stop_signals:
            signal.signal(number, signal.SIG_IGN)

        if cluster.versions:
            facts["libraries"] = ", ".join(f"{name} {version}" for name, version in cluster.versions.items())
        print(report.render(facts, results, lambda text: report.redact(text, cluster.known_nodes, cluster.node_name)), flush=True)

    kinds = {result for result, _ in results.values()}
    return 1 if FAILED in kinds else 3 if NOT_CHECKED in kinds else 0


if __name__ == "__main__":
    sys.exit(main())
