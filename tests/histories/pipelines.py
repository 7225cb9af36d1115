"""Draws the shape of a team's pipeline, which stays the same for a whole history."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import Literal

from .abilities import Abilities

MARGIN_POINTS = 2
ANCHOR_POINTS = 3

FIRST_REGION, SECOND_REGION, STAGING = "churn", "churn-us", "churn-staging"
STAGE_BY_DEPLOYMENT = {STAGING: "staging", FIRST_REGION: "serve", SECOND_REGION: "us"}
SECOND_GATE = "safety"
CHAMPION = "churn@champion"

# `server` evaluates through the server. The others use `test:`, with one script that predicts and
# scores, or with a script for each.
Evaluation = Literal["server", "one-script", "two-scripts"]
Inconclusive = Literal["block", "ask", "allow"]
Regions = Literal["one", "parallel", "in turn"]


@dataclass(frozen=True)
class Pipeline:
    is_from_init: bool = False  # `runyard init` writes it, and the team only adds to the deploy stage and copies it
    has_safe_defaults: bool = False  # the binary's; `anchor` and `experiments` then have to be turned off
    is_shortest: bool = False  # the file has no key that may be left out
    has_second_gate: bool = False  # with an evaluation of its own
    evaluation: Evaluation = "server"
    inconclusive: Inconclusive = "block"
    regions: Regions = "one"
    has_staging: bool = False
    names_production: bool = False  # `tier: production`
    names_staging: bool = False  # `tier: staging`
    has_canary: bool = False  # production's rollouts wait at 50% for a person
    judges_experiments: bool = False  # `experiments: judge`
    publishes: bool = False  # `publish:` instead of replicas
    needs_approval: bool = False  # `approval:` on the last deploy stages
    uses_stored_results: bool = False  # `stored: allow`
    lists_helper: bool = True  # `test.files` has the module that the scorer imports
    has_judge: bool = False  # a parameter chooses the version of a judge
    prepares_test: bool = False  # an earlier stage encodes the examples
    has_dependent: bool = False  # another model's deployment has the champion among its inputs
    has_nightly_reader: bool = False
    has_pull_requests: bool = False
    has_anchor: bool = False  # an `anchor` without a model
    has_days: bool = False  # a parameter that `--days` sets

    @property
    def production(self) -> list[str]:
        return [FIRST_REGION] if self.regions == "one" else [FIRST_REGION, SECOND_REGION]

    @property
    def deployments(self) -> list[str]:
        return [STAGING] * self.has_staging + self.production

    @property
    def approved_deployments(self) -> list[str]:
        """The deployments whose stages have `approval:`."""
        if not self.needs_approval:
            return []
        return [SECOND_REGION] if self.regions == "in turn" else self.production


def draw_pipeline(random: Random, is_from_init: bool, abilities: Abilities) -> Pipeline:
    """Draws the same numbers for every binary, and leaves out what the binary does not know."""

    def chance(share: float) -> bool:
        return random.random() < share

    layouts: list[Regions] = ["one", "one", "parallel", "in turn"]
    evaluations: list[Evaluation] = ["server", "one-script", "two-scripts"]
    policies: list[Inconclusive] = ["block", "ask", "ask", "allow"]
    regions, has_staging, evaluation = random.choice(layouts), chance(0.4), random.choice(evaluations)

    common = Pipeline(
        has_safe_defaults=abilities.has_safe_defaults,
        regions=regions,
        has_staging=has_staging,
        # Without the key, the first of two regions in turn would count as staging.
        names_production=(chance(0.5) or regions == "in turn") and abilities.has_tiers,
        names_staging=(chance(0.5) or abilities.has_safe_defaults) and has_staging and abilities.has_tiers,
        has_canary=chance(0.35),
        needs_approval=chance(0.25),
        has_nightly_reader=chance(0.5),
        has_pull_requests=chance(0.25),
    )
    has_one_deployment = len(common.deployments) == 1
    publishes = chance(0.6) and evaluation != "server"
    by_hand = replace(
        common,
        evaluation=evaluation,
        inconclusive=random.choice(policies),
        judges_experiments=chance(0.3) and abilities.judges_experiments,
        publishes=publishes,
        has_canary=common.has_canary and not publishes,
        uses_stored_results=chance(0.1),
        lists_helper=chance(0.5) or evaluation == "server",
        has_judge=chance(0.4),
        prepares_test=chance(0.3),
        has_dependent=chance(0.5) and has_one_deployment,
        has_anchor=chance(0.5) and abilities.has_days_and_anchors,
        # `--days` waits for its runs, and would wait for a canary.
        has_days=chance(0.6) and has_one_deployment and (publishes or not common.has_canary) and abilities.has_days_and_anchors,
    )
    if is_from_init and abilities.has_init:
        return _with_safe_choices(replace(common, is_from_init=True), abilities)
    return by_hand


def init_pipeline(abilities: Abilities) -> Pipeline:
    """Returns the pipeline that `init` writes, with nothing added."""
    return _with_safe_choices(Pipeline(is_from_init=True, has_safe_defaults=abilities.has_safe_defaults), abilities)


def shorten(pipeline: Pipeline, abilities: Abilities) -> Pipeline:
    """Returns the pipeline that chooses each default, and does not write it."""
    return replace(_with_safe_choices(pipeline, abilities), is_shortest=True) if abilities.has_safe_defaults else pipeline


def _with_safe_choices(pipeline: Pipeline, abilities: Abilities) -> Pipeline:
    return replace(pipeline, inconclusive="ask", has_anchor=True, uses_stored_results=False, judges_experiments=abilities.judges_experiments)
