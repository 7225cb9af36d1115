"""Draws the shape of a team's pipeline, which stays the same for a whole history."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Literal

MARGIN_POINTS = 2

# `server` evaluates through the server. The others use `test:`, with one script that predicts and
# scores, or with a script for each.
Evaluation = Literal["server", "one-script", "two-scripts"]
Inconclusive = Literal["block", "ask", "allow"]


@dataclass(frozen=True)
class Pipeline:
    evaluation: Evaluation = "server"
    inconclusive: Inconclusive = "block"
    publishes: bool = False  # `publish:` instead of replicas
    needs_approval: bool = False  # `approval:` on the deploy stage
    uses_stored_results: bool = False  # `stored: allow`
    lists_helper: bool = True  # `test.files` has the module that the scorer imports
    has_judge: bool = False  # a parameter chooses the version of a judge
    prepares_test: bool = False  # an earlier stage encodes the examples
    has_dependent: bool = False  # a second deployment has the champion among its inputs
    has_nightly_reader: bool = False
    has_pull_requests: bool = False
    has_anchor: bool = False  # an `anchor` without a model
    has_days: bool = False  # a parameter that `--days` sets


def draw_pipeline(random: Random) -> Pipeline:
    def chance(share: float) -> bool:
        return random.random() < share

    evaluations: list[Evaluation] = ["server", "one-script", "two-scripts"]
    policies: list[Inconclusive] = ["block", "ask", "ask", "allow"]
    evaluation = random.choice(evaluations)
    has_server_evaluation = evaluation == "server"

    return Pipeline(
        evaluation=evaluation,
        inconclusive=random.choice(policies),
        publishes=chance(0.7) and not has_server_evaluation,
        needs_approval=chance(0.25),
        uses_stored_results=chance(0.1),
        lists_helper=chance(0.5) or has_server_evaluation,
        has_judge=chance(0.4),
        prepares_test=chance(0.3),
        has_dependent=chance(0.2),
        has_nightly_reader=chance(0.5),
        has_pull_requests=chance(0.3),
        has_anchor=chance(0.5),
    )
