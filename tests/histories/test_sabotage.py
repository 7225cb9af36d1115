"""Shows that the checker can fail: for each guarantee, a wrapper around the binary breaks it, and three seeds report that.

This is a long test. `RUNYARD_TEST_PROGRAM` names the binary.
"""

from __future__ import annotations

import itertools
import os
import shlex
import tempfile
import unittest
from collections.abc import Callable
from pathlib import Path

from .abilities import ask_abilities
from .actions import Action, draw_history
from .pipelines import Pipeline
from .play import play_games, seed_game
from .report import summarize

_SEEDS = 3
_PATIENCE_SECONDS = 300


def misreading(script: str) -> str:
    """Returns a wrapper under which the cluster gets each pipeline file through `sed`, as if it misread a key."""
    return f"""\
if [ "$1" = dev ]; then
  git -C "$top/repo" config filter.misread.clean {shlex.quote(f"sed {shlex.quote(script)}")}
  echo 'runyard.yaml filter=misread' >"$top/repo/.git/info/attributes"
fi"""


def is_push(action: Action, *edits: str) -> bool:
    return (action.kind, action.edits, action.reply, action.canary_reply) == ("push", edits, "approve", "promote")


class SabotageTests(unittest.TestCase):
    def assert_found(self, guarantee: int, wrapper: str, actions: int, suits: Callable[[Pipeline, list[Action]], bool]) -> None:
        """Plays the first seeds whose first actions meet the fault, so that a new kind of action needs no new seeds here."""
        binary = Path(os.environ["RUNYARD_TEST_PROGRAM"]).resolve()
        abilities = ask_abilities(binary)
        histories = ((seed, *draw_history(seed, actions, abilities)) for seed in range(1, 1_000_000))
        seeds = (seed for seed, pipeline, start in histories if not pipeline.has_pull_requests and suits(pipeline, start))

        with tempfile.TemporaryDirectory() as folder:
            program = Path(folder, "runyard")
            program.write_text(f'#!/usr/bin/env bash\n{wrapper}\nexec {shlex.quote(str(binary))} "$@"\n')
            program.chmod(0o755)
            games = [seed_game(program, seed, actions, _PATIENCE_SECONDS) for seed in itertools.islice(seeds, _SEEDS)]
            outcomes = list(play_games(games, jobs=min(_SEEDS, os.cpu_count() or 1)))

        self.assertEqual(len(outcomes), _SEEDS)
        for outcome in outcomes:
            self.assertIn(guarantee, [breach.guarantee for breach in outcome.breaches], summarize(outcome))

    def test_champion_that_never_moves_breaks_guarantee_1(self) -> None:
        wrapper = '[ "$1" != models ] || set -- "${@/churn@champion/churn@1}"'
        self.assert_found(1, wrapper, 1, lambda _, actions: is_push(actions[0], "better weights"))

    def test_champion_that_keeps_an_older_scorers_results_breaks_guarantee_2(self) -> None:
        def suits(pipeline: Pipeline, actions: list[Action]) -> bool:
            return not (pipeline.uses_stored_results or pipeline.is_shortest) and is_push(actions[0], "better weights", "other scorer helper")

        self.assert_found(2, misreading(r"s/^\( *\)if-none: absolute/&\n\1stored: allow/"), 1, suits)

    def test_gate_that_ignores_its_margin_breaks_guarantee_3(self) -> None:
        self.assert_found(3, misreading("s/margin: [0-9]pt/margin: 50pt/"), 1, lambda _, actions: is_push(actions[0], "worse weights"))

    def test_gate_that_prefers_lower_scores_breaks_guarantee_4(self) -> None:
        def suits(pipeline: Pipeline, actions: list[Action]) -> bool:
            return not pipeline.has_second_gate and is_push(actions[0], "better weights")

        self.assert_found(4, misreading(r"s/^\( *\)min: 0.05/\1goal: min\n\1max: 0.95/"), 1, suits)

    def test_rollback_that_does_nothing_breaks_guarantee_5(self) -> None:
        def suits(_: Pipeline, actions: list[Action]) -> bool:
            return is_push(actions[0], "better weights") and actions[1].kind == "rollback"

        self.assert_found(5, '[ "$1" != rollback ] || exit 0', 2, suits)

    def test_pin_that_does_nothing_breaks_guarantee_5(self) -> None:
        def suits(_: Pipeline, actions: list[Action]) -> bool:
            return actions[0].kind == "pin" and is_push(actions[1], "better weights")

        self.assert_found(5, '[ "$1" != pin ] || [ "$2" = -o ] || exit 0', 2, suits)
