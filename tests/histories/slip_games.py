"""Makes each slip in two pipelines, and turns each file that `validate` accepts into a game."""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import replace
from pathlib import Path

from .abilities import ask_abilities
from .actions import Action
from .cluster import Cluster
from .pipeline_file import build_pipeline, render_pipeline
from .pipelines import SECOND_REGION, Pipeline, init_pipeline
from .play import Game
from .repository import Repository
from .shell import Shell, Undecided
from .slips import Slip, list_slips
from .toy import Project

_EXIT_INVALID = 3


def slip_games(binary: Path, patience: int, only: re.Pattern[str]) -> tuple[list[Game], Counter[str]]:
    """Returns the games whose names match `only`, and counts why the other slips of such a name need none."""
    plain = init_pipeline(ask_abilities(binary))
    pipelines = {"init": plain, "regions": replace(plain, has_second_gate=True, regions="in turn", names_production=True)}
    games: list[Game] = []
    left_out: Counter[str] = Counter()

    shell = Shell(binary, patience)
    try:
        repository = Repository(shell, plain)
        Cluster(shell, plain)
        repository.create_project(Project())

        def is_valid(pipeline: Pipeline, slip: Slip | None) -> bool:
            file = shell.top / "repo" / "runyard.yaml"
            file.write_text(render_pipeline(pipeline, Project(slip=slip), repository.written_by_init))
            result = shell.query("runyard", "validate")
            if result.returncode not in (0, _EXIT_INVALID) or (result.returncode and slip is None):
                raise Undecided(f"`validate` failed on this file:\n{file.read_text()}{result.stderr.strip()}")
            return result.returncode == 0

        plain_slips = list_slips(build_pipeline(plain, Project(), repository.written_by_init))
        shared_slips = [slip for slip in plain_slips if not _is_about_release(slip)]
        for title, pipeline in pipelines.items():
            document = build_pipeline(pipeline, Project(), repository.written_by_init)
            for slip in None, *list_slips(document):
                name = f"{title}: {slip or 'intact'}"
                if not only.search(name):
                    continue
                if not is_valid(pipeline, slip):
                    left_out["refused"] += 1
                elif slip and slip.removes_margin(document):
                    left_out["without a margin"] += 1
                elif slip and slip.renames_stage:
                    left_out["the same pipeline but for a stage's name"] += 1
                elif pipeline != plain and slip in shared_slips and is_valid(plain, slip):
                    left_out["played in the first pipeline"] += 1
                else:
                    games.append(Game(binary, name, pipeline, _directed_history(pipeline), patience, slip, is_directed=True))
    finally:
        shell.close()
    return games, left_out


def _is_about_release(slip: Slip) -> bool:
    """Returns whether a second gate or region can change what the slip does."""
    return slip.path[-1] in ("needs", "evaluates") or "gate" in slip.path or "deploy" in slip.path


def _directed_history(pipeline: Pipeline) -> list[Action]:
    """Returns a short history that meets each guarantee. The team says yes only to a better model."""

    def push(*edits: str, reply: str = "reject") -> Action:
        return Action("push", edits=edits, reverts=True, reply=reply)

    actions = [push("worse server"), push("worse weights", "other test folder")]
    if pipeline.has_second_gate:
        actions.append(push("better weights", "less safe weights"))
    actions += [push("README"), Action("run by hand", "uncommitted", ("better weights",), reply="reject")]

    if pipeline.regions == "one":
        actions.append(push("better weights", reply="approve"))
    else:
        # The next model is better than the champion, and worse than what the first region has kept.
        actions += [Action("failed region", "left", ("better weights",) * 2, deployment=SECOND_REGION), push("worse weights")]
    return [*actions, Action("rollback"), push("better weights", reply="ignore")]
