"""Plays seeds, each in a process and on a cluster of its own."""

from __future__ import annotations

import multiprocessing
import os
import signal
import sys
import time
import traceback
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .abilities import ask_abilities
from .actions import draw_history
from .driver import Driver
from .oracle import Oracle
from .report import Outcome
from .shell import Shell, Undecided
from .team import Team


@dataclass(frozen=True)
class Game:
    binary: Path
    seed: int
    actions: int
    patience: int  # The longest wait for one condition, in seconds.


def play_games(games: list[Game], jobs: int) -> Iterator[Outcome]:
    """Returns the outcomes in the order of the games."""
    _unwind_on_termination()
    with multiprocessing.Pool(jobs, _prepare_worker) as pool:
        yield from pool.imap(_play, games)
        pool.close()
        pool.join()


def _unwind_on_termination() -> None:
    """Unwinding stops the workers, and a worker's cluster."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))


def _prepare_worker() -> None:
    _unwind_on_termination()
    # After Ctrl-C the pool terminates its workers, and a second signal would interrupt their cleanup.
    signal.signal(signal.SIGINT, lambda *_: None)


def _play(game: Game) -> Outcome:
    started, cpu_at_start = time.monotonic(), _cpu_seconds()
    pipeline, actions = draw_history(game.seed, game.actions, ask_abilities(game.binary))
    oracle = Oracle(pipeline)
    shell = Shell(game.binary, game.patience)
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
    except Exception:  # noqa: BLE001  The other seeds go on, and the exit code tells.
        undecided = traceback.format_exc()
    finally:
        shell.close()
    seconds, cpu_seconds = time.monotonic() - started, _cpu_seconds() - cpu_at_start
    return Outcome(game.seed, pipeline, steps, commands, oracle.breaches, oracle.checks, undecided, seconds, cpu_seconds)


def _cpu_seconds() -> float:
    """Returns the time of this process, and of the descendants that have been waited for."""
    return sum(os.times()[:4])
