"""Plays games, each in a process and on a cluster of its own."""

from __future__ import annotations

import multiprocessing
import os
import signal
import sys
import time
import traceback
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from .abilities import ask_abilities
from .actions import Action, draw_history
from .driver import Driver
from .oracle import GUARANTEES, Oracle
from .pipelines import Pipeline
from .report import Outcome
from .shell import NotReleased, Shell, Undecided
from .slips import Slip
from .team import Team
from .toy import Project


@dataclass(frozen=True)
class Game:
    binary: Path
    name: str
    pipeline: Pipeline
    actions: list[Action]
    patience: int  # The longest wait for one condition, in seconds.
    slip: Slip | None = None
    is_directed: bool = False  # The actions are meant to meet each guarantee, and the first breach ends them.


def seed_game(binary: Path, seed: int, actions: int, patience: int) -> Game:
    return Game(binary, f"seed {seed}", *draw_history(seed, actions, ask_abilities(binary)), patience)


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
    """A slip is in the first commit. If that releases nothing, the slip follows a release of the intact file."""
    outcome = _play_from(game, Project(slip=game.slip))
    if game.slip is None or not outcome.is_refused:
        return outcome
    later = _play_from(game, Project())
    return replace(later, seconds=outcome.seconds + later.seconds, cpu_seconds=outcome.cpu_seconds + later.cpu_seconds)


def _play_from(game: Game, first: Project) -> Outcome:
    started, cpu_at_start = time.monotonic(), _cpu_seconds()
    oracle = Oracle(game.pipeline)
    shell = Shell(game.binary, game.patience)
    steps, commands, undecided, is_refused = ["the first release"], [shell.lines], None, False

    try:
        team = Team(shell, game.pipeline, oracle, first)
        if game.slip != first.slip:
            steps[0] += ", and then the slip"
            team.commit_slip(game.slip)
        driver = Driver(team)
        for action in game.actions:
            if game.is_directed and oracle.breaches:
                break
            team.step, shell.lines = len(steps), []
            steps.append(str(action))
            commands.append(shell.lines)
            driver.play(action)
        if game.is_directed and game.slip is None and not oracle.breaches and oracle.checks.keys() != GUARANTEES.keys():
            undecided = "the history did not meet each guarantee"
    except NotReleased as error:
        is_refused, undecided = (True, None) if game.slip else (False, str(error))
    except Undecided as error:
        undecided = str(error)
    except Exception:  # noqa: BLE001  The other games go on, and the exit code tells.
        undecided = traceback.format_exc()
    finally:
        shell.close()
    seconds, cpu_seconds = time.monotonic() - started, _cpu_seconds() - cpu_at_start
    return Outcome(game.name, game.pipeline, steps, commands, oracle.breaches, oracle.checks, undecided, is_refused, seconds, cpu_seconds)


def _cpu_seconds() -> float:
    """Returns the time of this process, and of the descendants that have been waited for."""
    return sum(os.times()[:4])
