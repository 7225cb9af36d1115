"""Plays seeds, or slips in a pipeline file, against a binary. Exits with 1 after a breach, and otherwise with 3 if a game could not be decided."""

from __future__ import annotations

import argparse
import os
import re
import sys
from pathlib import Path

from .play import play_games, seed_game
from .report import replay_script, summarize
from .shell import Undecided
from .slip_games import slip_games


def pattern(text: str) -> re.Pattern[str]:
    try:
        return re.compile(text)
    except re.error as error:
        raise argparse.ArgumentTypeError(f"not a regular expression: {error}") from error


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m tests.histories", description=__doc__)
    parser.add_argument("binary", type=Path, help="the runyard binary")
    parser.add_argument("--seed", type=int, default=1, help="the first seed (default: 1)")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds to play (default: 1)")
    parser.add_argument("--actions", type=int, default=20, help="actions in each seed (default: 20)")
    parser.add_argument("--slips", nargs="?", const="", type=pattern, metavar="REGEX", help="instead of seeds, play each slip, or those whose names match REGEX")
    parser.add_argument("--patience", type=int, default=300, metavar="SECONDS", help="the longest wait for one condition (default: 300)")
    parser.add_argument("--jobs", type=int, default=1, help="how many games to play at once; two for each core keep it busy (default: 1)")
    parser.add_argument("--scripts", type=Path, metavar="DIR", help="write each failure's script to a file in DIR instead of printing it")

    arguments = parser.parse_args()
    if not (arguments.binary.is_file() and os.access(arguments.binary, os.X_OK)):
        parser.error(f"{arguments.binary} is not a program; build it with `cargo build`")
    if min(arguments.seeds, arguments.jobs, arguments.patience) < 1 or arguments.actions < 0:
        parser.error("--seeds, --jobs and --patience must be at least 1, and --actions at least 0")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    binary = arguments.binary.resolve()
    if arguments.slips is None:
        games = [seed_game(binary, seed, arguments.actions, arguments.patience) for seed in range(arguments.seed, arguments.seed + arguments.seeds)]
    else:
        try:
            games, left_out = slip_games(binary, arguments.patience, arguments.slips)
        except Undecided as error:
            print(f"could not list the slips: {error}")
            return 3
        if not games and not left_out:
            print(f"no slip's name matches `{arguments.slips.pattern}`")
            return 3
        print("; ".join([f"files to play: {len(games)}", *(f"{reason}: {count}" for reason, count in left_out.items())]), flush=True)

    outcomes = []
    for outcome in play_games(games, arguments.jobs):
        outcomes.append(outcome)
        print(summarize(outcome), flush=True)
        if not outcome.breaches and not outcome.undecided:
            continue

        if arguments.scripts:
            arguments.scripts.mkdir(parents=True, exist_ok=True)
            path = arguments.scripts / (re.sub(r"\W+", "-", outcome.name) + ".sh")
            path.write_text(replay_script(outcome, binary))
            print(f"  replay it with: bash {path}", flush=True)
        else:
            print(replay_script(outcome, binary), flush=True)

    breached = sum(bool(outcome.breaches) for outcome in outcomes)
    undecided = sum(bool(outcome.undecided) for outcome in outcomes)
    print(f"games played: {len(outcomes)}; with a breach: {breached}; not decided to the end: {undecided}")
    return 1 if breached else 3 if undecided else 0


if __name__ == "__main__":
    sys.exit(main())
