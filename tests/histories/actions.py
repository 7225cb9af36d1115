"""Draws what a team does. The choices depend on the seed alone, never on what Runyard answers."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random

from .edits import possible_test_edits
from .pipelines import Pipeline, draw_pipeline

_ACTION_WEIGHTS = {
    "push": 10,
    "pull request": 8,
    "overlap": 2,
    "failed start": 1,
    "scorer outage": 2,
    "retry": 1,
    "rollback": 2,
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
    "overlap": [f"{action} during {stage}" for action in ("push", "push", "rollback", "pin") for stage in ("train", "eval")],
    "failed start": ["retried", "left"],
    "hotfix": [f"{command} from {base}" for command in ("offered", "reuse", "only") for base in ("live", "main")],
}


@dataclass(frozen=True)
class Action:
    kind: str
    variant: str = ""
    edits: tuple[str, ...] = ()
    # The commit first undoes whatever main has beyond the live release.
    reverts: bool = False
    # The reply to each question: `approve`, `override` (which also approves), `reject` or `ignore`.
    reply: str = "approve"
    # The nightly job runs before anybody replies.
    waits_overnight: bool = False

    def __str__(self) -> str:
        edits = ("revert",) * self.reverts + self.edits
        return self.kind + (f" ({self.variant})" if self.variant else "") + (f": {', '.join(edits)}" if edits else "")


def draw_history(seed: int, count: int) -> tuple[Pipeline, list[Action]]:
    """Returns a seed's pipeline and its first `count` actions."""
    random = Random(seed)
    # Days and ad hoc trainings have generators of their own, so that they move no other draw.
    days, trials = Random(f"day {seed}"), Random(f"ad hoc {seed}")
    pipeline = replace(draw_pipeline(random), has_days=seed % 3 == 0)
    habits = _Habits(random, pipeline)

    actions: list[Action] = []
    may_be_pinned = False
    while len(actions) < count:
        # Everything asks while a pin lasts, so a long one would check little.
        action = Action("unpin") if may_be_pinned and random.random() < 0.6 else habits.draw_action()
        if "pin" in action.variant or "rollback" in action.kind + action.variant or action.kind in ("pin", "unpin"):
            may_be_pinned = action.kind != "unpin"
        if pipeline.has_days and action.kind == "push" and days.random() < 0.4:
            action = Action("backfill", reply=action.reply)
        # An ad hoc command has neither a day nor an earlier stage's output.
        elif not (pipeline.has_days or pipeline.prepares_test) and action.kind == "push" and trials.random() < 0.3:
            action = replace(action, kind="ad hoc training", variant=trials.choice(["as it is", "as it is", "edited afterwards"]))
        actions.append(action)
    return pipeline, actions


class _Habits:
    """A random part of all actions and edits. Repeating a few makes each pair of them meet more often."""

    def __init__(self, random: Random, pipeline: Pipeline) -> None:
        self._random = random
        self._pipeline = pipeline

        needs = {"pull request": pipeline.has_pull_requests, "dependent rollback": pipeline.has_dependent}
        self._kinds = {kind: weight for kind, weight in _ACTION_WEIGHTS.items() if needs.get(kind, kind == "push" or random.random() < 0.6)}
        self._model_edits = {
            effect: [names[0], *(name for name in names if random.random() < 0.6)] for effect, names in _MODEL_EDITS.items()
        }
        self._test_edits = random.sample(possible_test_edits(pipeline), 2)

    def draw_action(self) -> Action:
        kind = self._pick(self._kinds)
        variant = self._random.choice(_VARIANTS.get(kind, [""]))
        edits = self._draw_edits(kind)
        return Action(
            kind,
            variant,
            edits,
            reverts=self._random.random() < 0.5 and bool(edits) and kind != "hotfix",
            reply=self._pick({"approve": 4, "override": 2, "reject": 2, "ignore": 1}),
            waits_overnight=self._random.random() < 0.3 and self._pipeline.has_nightly_reader,
        )

    def _draw_edits(self, kind: str) -> tuple[str, ...]:
        if kind == "hotfix":
            return (self._pick({"equal server": 2, "better server": 1, "worse server": 1}),)
        if kind == "overlap":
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
