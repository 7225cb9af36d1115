"""Plays seeds against a binary. Exits with 1 after a breach, and otherwise with 3 if a seed could not be decided."""

from __future__ import annotations

import argparse
import os
import signal
import sys
import time
from dataclasses import replace
from pathlib import Path

from .actions import draw_history
from .driver import Driver
from .oracle import Oracle
from .report import Outcome, replay_script, summarize
from .shell import Shell, Undecided
from .team import Team


def play_seed(binary: Path, seed: int, action_count: int, patience: int, has_anchors: bool, has_from_run: bool) -> Outcome:
    pipeline, actions = draw_history(seed, action_count)
    pipeline = replace(pipeline, has_anchor=pipeline.has_anchor and has_anchors)
    if not has_anchors:
        actions = [action for action in actions if action.kind != "backfill"]
    if not (has_anchors and has_from_run):
        actions = [replace(action, kind="push", variant="") if action.kind == "ad hoc training" else action for action in actions]
    oracle = Oracle(pipeline)
    started = time.monotonic()
    shell = Shell(binary, patience)
    steps, commands, undecided = ["the first release"], [shell.lines], None

    try:
        team = Team(shell, pipeline, oracle)
        driver = Driver(team)
        for action in actions:
            team.step, shell.lines = len(steps), []
            steps.append(str(action))
            commands.append(shell.lines)
            driver.play(action)
    except Undecided as error:
        undecided = str(error)
    finally:
        shell.close()
    return Outcome(seed, pipeline, steps, commands, oracle.breaches, oracle.checks, undecided, time.monotonic() - started)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m tests.histories", description=__doc__)
    parser.add_argument("binary", type=Path, help="the runyard binary")
    parser.add_argument("--seed", type=int, default=1, help="the first seed (default: 1)")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds to play (default: 1)")
    parser.add_argument("--actions", type=int, default=20, help="actions in each seed (default: 20)")
    parser.add_argument("--patience", type=int, default=300, metavar="SECONDS", help="the longest wait for one condition (default: 300)")
    parser.add_argument("--no-anchor", action="store_true", help="for a binary before 0.5.0, which has no automatic anchor and no `--days`")
    parser.add_argument("--no-from-run", action="store_true", help="for a binary before 0.6.0, which has no `from-run:`")
    parser.add_argument("--scripts", type=Path, metavar="DIR", help="write each failure's script to DIR/seed-N.sh instead of printing it")

    arguments = parser.parse_args()
    if not (arguments.binary.is_file() and os.access(arguments.binary, os.X_OK)):
        parser.error(f"{arguments.binary} is not a program; build it with `cargo build`")
    if arguments.seeds < 1 or arguments.actions < 0 or arguments.patience < 1:
        parser.error("--seeds and --patience must be at least 1, and --actions at least 0")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    binary = arguments.binary.resolve()
    # Unwinding stops the cluster.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))

    outcomes = []
    for seed in range(arguments.seed, arguments.seed + arguments.seeds):
        outcome = play_seed(binary, seed, arguments.actions, arguments.patience, not arguments.no_anchor, not arguments.no_from_run)
        outcomes.append(outcome)
        print(summarize(outcome), flush=True)
        if not outcome.breaches and not outcome.undecided:
            continue

        if arguments.scripts:
            arguments.scripts.mkdir(parents=True, exist_ok=True)
            path = arguments.scripts / f"seed-{seed}.sh"
            path.write_text(replay_script(outcome, binary))
            print(f"  replay it with: bash {path}", flush=True)
        else:
            print(replay_script(outcome, binary), flush=True)

    breached = sum(bool(outcome.breaches) for outcome in outcomes)
    undecided = sum(bool(outcome.undecided) for outcome in outcomes)
    print(f"seeds played: {len(outcomes)}; with a breach: {breached}; not decided to the end: {undecided}")
    return 1 if breached else 3 if undecided else 0


if __name__ == "__main__":
    sys.exit(main())
