#!/usr/bin/env python3
"""Checks Runyard on this machine's GPUs, in a temporary cluster, and prints one table.

Exit code 0: all passed. 1: something failed. 3: nothing failed, but something was not checked.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from checks import DEFAULT_IMAGE, Checks
from cluster import Cluster, Failed, NotChecked, fake_driver_variables

PASSED, FAILED, NOT_CHECKED = "passed", "FAILED", "not checked"

# Each check, with the remedy for its failure.
CHECKS: dict[str, tuple[Callable[[Checks], str], str]] = {
    "devices": (Checks.devices, "run `nvidia-smi` and `runyard doctor`; docs/reference/health.md explains each fault of a GPU"),
    "telemetry": (Checks.telemetry, "stop other programs on the GPU and check again; if it persists, report it with `nvidia-smi -q`"),
    "container": (Checks.container, "install the NVIDIA Container Toolkit and generate its CDI file, as in docs/reference/host-setup.md"),
    "all-reduce": (Checks.all_reduce, "use --venv with a PyTorch for this driver; set NCCL_DEBUG=INFO for details, or NCCL_P2P_DISABLE=1 if it hangs"),
    "resume": (Checks.resume, "see whether `nvidia-smi` still lists the killed process, and whether the disk is full; otherwise report it"),
    "serve": (Checks.serve, "fix `devices` first if that failed too; otherwise report it with this table"),
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=list(CHECKS), help="run only this check; may be repeated")
    parser.add_argument("--image", help=f"an image with python3 for the container (default: {DEFAULT_IMAGE})")
    parser.add_argument("--venv", type=os.path.abspath, help="an environment with PyTorch, instead of downloading it")
    parser.add_argument("--timeout", type=int, default=180, metavar="SECONDS", help="for each step; the all-reduce gets three times as long")
    parser.add_argument("--simulate", type=int, metavar="N", help="try this script with N simulated GPUs; nothing then counts as passed")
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


def run_checks(arguments: argparse.Namespace, results: dict[str, tuple[str, str]], stack: ExitStack) -> None:
    # /tmp is often in memory, and too small for PyTorch.
    directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="runyard-check-", dir=os.environ.get("TMPDIR", "/var/tmp")))
    cluster = Cluster(arguments.runyard, Path(directory), arguments.simulate is not None, arguments.timeout)
    try:
        cluster.start(stack, arguments.simulate)
    except (Failed, TimeoutError) as error:
        results["cluster"] = (FAILED, f"{error}\nremedy: run `runyard doctor`")
        results.update(dict.fromkeys(CHECKS, (NOT_CHECKED, "the cluster did not start")))
        return

    checks = Checks(cluster, arguments.image, arguments.venv)
    for name in CHECKS:
        if arguments.only and name not in arguments.only:
            results[name] = (NOT_CHECKED, "left out by --only")
        else:
            print(f"checking {name} ...", file=sys.stderr, flush=True)
            results[name] = outcome(name, checks)


def main() -> int:
    arguments = parse_arguments()
    results = dict.fromkeys(CHECKS, (NOT_CHECKED, "interrupted"))
    stop_signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    for number in stop_signals:
        signal.signal(number, signal.default_int_handler)

    with ExitStack() as stack:
        try:
            run_checks(arguments, results, stack)
        except KeyboardInterrupt:
            pass
        for number in stop_signals:
            signal.signal(number, signal.SIG_IGN)

        print(f"\n{'CHECK':12}{'RESULT':13}DETAILS")
        for name, (result, details) in results.items():
            print(f"{name:12}{result:13}" + details.replace("\n", "\n" + " " * 25), flush=True)

    kinds = {result for result, _ in results.values()}
    return 1 if FAILED in kinds else 3 if NOT_CHECKED in kinds else 0


if __name__ == "__main__":
    sys.exit(main())
