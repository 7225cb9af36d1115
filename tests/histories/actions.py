"""Draws what a team does. The choices depend on the seed alone, never on what Runyard answers."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random

from .abilities import Abilities
from .edits import possible_test_edits
from .pipelines import FIRST_REGION, Pipeline, draw_pipeline, shorten

_ACTION_WEIGHTS = {
    "push": 10,
    "pull request": 8,
    "run by hand": 3,
    "run for staging": 3,
    "overlap": 2,
    "failed start": 1,
    "failed region": 3,
    "broken release": 2,
    "scorer outage": 2,
    "retry": 1,
    "rollback": 3,
    "failed rollback": 1,
    "dependent rollback": 2,
    "pin": 1,
    "hotfix": 2,
}

# Edits by their effect on the answers. Every team makes the first of each group.
_MODEL_EDITS = {
    "better": ["better weights", "better features", "better features in a new layout", "better server"],
    "worse": ["worse weights", "weights at the margin", "worse features", "worse server"],
    "neutral": ["README", "moved module", "equal weights", "equal features", "equal server"],
}

_VARIANTS = {
    "pull request": ["at once", "at once", "at once", "after another push"],
    "run by hand": ["uncommitted", "uncommitted", "branch", "uncommitted release", "branch release", "main"],
    "run for staging": ["left", "left", "then pushed"],
    "overlap": [f"{action} during {stage}" for action in ("push", "push", "rollback", "pin", "cancel") for stage in ("train", "eval")],
    "failed start": ["retried", "left"],
    "failed region": ["retried", "left", "left"],
    "rollback": ["", "", "to the last", "to an earlier one"],
    "hotfix": [f"{command} from {base}" for command in ("offered", "reuse", "only") for base in ("live", "main")],
}


@dataclass(frozen=True)
class Action:
    kind: str
    variant: str = ""
    edits: tuple[str, ...] = ()
    # The commit first undoes whatever main has beyond the live release.
    reverts: bool = False
    # What is rolled back, pinned, broken or fixed, and whose release counts as the live one.
    deployment: str = FIRST_REGION
    # The reply to each question: `approve`, `override` (which also approves), `reject`, `cancel` or `ignore`.
    reply: str = "approve"
    # What happens to a canary: `promote`, `cancel`, `roll back`, `break` (its requests fail) or `ignore`.
    canary_reply: str = "promote"
    # The nightly job runs before anybody replies.
    waits_overnight: bool = False

    def __str__(self) -> str:
        edits = ("revert",) * self.reverts + self.edits
        return self.kind + (f" ({self.variant})" if self.variant else "") + (f": {', '.join(edits)}" if edits else "")


def draw_history(seed: int, count: int, abilities: Abilities) -> tuple[Pipeline, list[Action]]:
    """Returns a seed's pipeline and its first `count` actions. Even seeds use the pipeline that `init` writes.

    Of each four seeds, two write no key that may be left out.
    """
    random = Random(seed)
    # These have generators of their own, so that they move no other draw.
    days, trials, defaults = Random(f"day {seed}"), Random(f"ad hoc {seed}"), Random(f"defaults {seed}")
    pipeline = draw_pipeline(random, seed % 2 == 0, abilities)
    pipeline = replace(pipeline, has_second_gate=defaults.random() < 0.3 and abilities.has_safe_defaults)
    if seed % 4 >= 2:
        pipeline = shorten(pipeline, abilities)
    habits = _Habits(random, pipeline)
    # An ad hoc command has neither a day nor an earlier stage's output.
    trains_adhoc = abilities.has_from_run and not (pipeline.has_days or pipeline.prepares_test)

    actions: list[Action] = []
    may_be_pinned = False
    while len(actions) < count:
        # Everything asks while a pin lasts, so a long one would check little.
        action = Action("unpin") if may_be_pinned and random.random() < 0.5 else habits.draw_action()
        may_be_pinned = action.kind != "unpin" and (may_be_pinned or _may_pin(action))
        if pipeline.has_days and action.kind == "push" and days.random() < 0.4:
            action = Action("backfill", reply=action.reply)
        elif trains_adhoc and action.kind == "push" and trials.random() < 0.2:
            action = replace(action, kind="ad hoc training", variant=trials.choice(["as it is", "as it is", "edited afterwards"]))
        elif abilities.has_safe_defaults:
            action = _try_safe_default(action, pipeline, defaults.random())
        actions.append(action)
    return pipeline, actions


def _try_safe_default(action: Action, pipeline: Pipeline, draw: float) -> Action:
    """Turns some actions into one that only a default makes safe. `draw` is between 0 and 1."""
    follows_at_once = not (pipeline.needs_approval or pipeline.has_canary)
    if action.kind == "rollback" and draw < 0.5 and follows_at_once and not pipeline.has_days:
        return replace(action, kind="alias moved back")
    if action.kind == "hotfix" and draw < 0.25 and pipeline.judges_experiments:
        return replace(action, variant="experiment from main")
    if action.kind == "push" and draw < 0.05:
        return replace(action, kind="decay", edits=())
    if action.kind in ("push", "pull request") and draw > 0.75 and pipeline.has_second_gate:
        return replace(action, edits=(*action.edits, "less safe weights"))
    return action


def _may_pin(action: Action) -> bool:
    words = f"{action.kind} {action.variant}".split()
    return "pin" in words or "rollback" in words or action.kind == "broken release" or action.canary_reply in ("roll back", "break")


class _Habits:
    """A random part of all actions and edits. Repeating a few makes each pair of them meet more often."""

    def __init__(self, random: Random, pipeline: Pipeline) -> None:
        self._random = random
        self._pipeline = pipeline

        needs = {
            "push": True,
            "pull request": pipeline.has_pull_requests,
            "run for staging": pipeline.has_staging,
            "failed region": pipeline.regions != "one",
            "broken release": random.random() < 0.6 and not pipeline.publishes,
            "dependent rollback": pipeline.has_dependent,
        }
        self._kinds = {kind: weight for kind, weight in _ACTION_WEIGHTS.items() if needs.get(kind, random.random() < 0.6)}
        self._model_edits = {
            effect: [names[0], *(name for name in names if random.random() < 0.6)] for effect, names in _MODEL_EDITS.items()
        }
        self._test_edits = random.sample(possible_test_edits(pipeline), 2)

    def draw_action(self) -> Action:
        kind = self._pick(self._kinds)
        variant = self._random.choice(_VARIANTS.get(kind, [""]))
        edits = self._draw_edits(kind)
        canary_reply = self._pick({"promote": 10, "cancel": 2, "roll back": 1, "break": 1, "ignore": 1})
        is_about_any = kind in ("rollback", "failed rollback", "pin", "failed start", "broken release")
        return Action(
            kind,
            variant,
            edits,
            reverts=self._random.random() < 0.5 and bool(edits) and kind != "hotfix",
            deployment=self._random.choice(self._pipeline.deployments if is_about_any else self._pipeline.production),
            reply=self._pick({"approve": 8, "override": 4, "reject": 3, "cancel": 1, "ignore": 2}),
            canary_reply=canary_reply if self._pipeline.has_canary and edits else "promote",
            waits_overnight=self._random.random() < 0.3 and self._pipeline.has_nightly_reader,
        )

    def _draw_edits(self, kind: str) -> tuple[str, ...]:
        if kind == "hotfix":
            return (self._pick({"equal server": 2, "better server": 1, "worse server": 1}),)
        if kind in ("failed region", "broken release"):
            return (self._pick({"better weights": 4, "better features": 1, "equal weights": 1}),)
        if kind in ("overlap", "run by hand", "run for staging"):
            return (self._pick({"better weights": 2, "worse weights": 1, "equal weights": 1}),)
        if kind == "scorer outage":
            return (self._pick({"equal weights": 2, "equal features": 1, "better weights": 1}),)
        if kind in ("push", "pull request", "failed start"):
            effect = self._pick({"better": 3, "worse": 4, "neutral": 3})
            # A changed test excuses a neutral edit's questions, and can hide a worse edit.
            counts = {"better": [0, 0, 0, 1], "worse": [0, 1, 1, 2], "neutral": [0, 0, 0, 0, 1]}[effect]
            test_edits = self._random.sample(self._test_edits, self._random.choice(counts))
            return (self._random.choice(self._model_edits[effect]), *test_edits)
        return ()

    def _pick(self, weights: dict[str, int]) -> str:
        return self._random.choices(list(weights), list(weights.values()))[0]
