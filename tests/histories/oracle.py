"""Checks the four guarantees. It knows the toy project and what the team chose, and none of Runyard's rules.

Each exemption is marked "Condition", and names something that the user chose.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass, replace

from .history import Decision, Live, Observation, Run
from .pipelines import MARGIN_POINTS, Pipeline
from .toy import Test

GUARANTEES = {
    1: "The champion is what is live",
    2: "Both sides take the same test",
    3: "A worse model never goes live unasked",
    4: "A change that alters no answer needs no person, and nobody decides the same thing twice",
}


@dataclass(frozen=True)
class Breach:
    step: int
    guarantee: int
    message: str


@dataclass(frozen=True)
class _PastDecision:
    decision: Decision
    run: Run
    was_pinned: bool


class Oracle:
    def __init__(self, pipeline: Pipeline) -> None:
        self.breaches: list[Breach] = []
        self.checks: Counter[int] = Counter()  # How often each guarantee applied.

        self._pipeline = pipeline
        self._last: Observation | None = None
        self._asked: set[str] = set()  # The runs that a person said yes to.
        self._decisions: list[_PastDecision] = []  # Those made against what is live now.
        self._released_tests: dict[Live, Test] = {}
        self._rolled_back: set[str] = set()
        self._days: dict[str, str] = {}  # The day for which each set of weights was released, or else that of its predecessor.

    def observe(self, now: Observation) -> None:
        before = self._last or now
        earlier = {run.name: run for run in self._last.runs} if self._last else {}
        self._last = now
        changed = [run for run in now.runs if run != earlier.get(run.name) or run.name == now.retried]
        deployed = [run for run in changed if run.has_deployed and not (run.name in earlier and earlier[run.name].has_deployed)]

        if now.decision:
            self._decisions.append(_PastDecision(now.decision, earlier[now.decision.run], before.is_pinned))
            if now.decision.is_yes:
                self._asked.add(now.decision.run)

        self._check_champion(now)
        if now.live != before.live and not now.rolled_back:
            self._check_release(before.live, now, deployed)
            self._check_own_weights(now, deployed)
        if now is not before:
            for run in changed:
                self._check_question(before, now, run)

        if now.live != before.live:
            self._decisions.clear()
        if now.rolled_back:
            self._rolled_back.add(before.live.weights)
        for run in deployed:
            self._days[run.project.weights] = run.day or self._days.get(before.live.weights, "")
            if run.kind != "only":
                self._released_tests[now.live] = run.project.test

    def _expect(self, now: Observation, guarantee: int, holds: bool, message: str) -> None:
        self.checks[guarantee] += 1
        if not holds and all(breach.message != message for breach in self.breaches):
            self.breaches.append(Breach(now.step, guarantee, message))

    def _check_champion(self, now: Observation) -> None:
        live = now.live.weights
        if not _releases_under_way(now):
            self._expect(now, 1, now.champion == live, f"the weights `{live}` are live, but the champion has `{now.champion}`")
        if now.nightly_weights is not None:
            self._expect(now, 1, now.nightly_weights == live, f"the weights `{live}` are live, but the nightly job read `{now.nightly_weights}`")

    def _check_own_weights(self, now: Observation, deployed: list[Run]) -> None:
        # Condition: `--reuse` and `--only` take other weights than their commit trains.
        if deployed and all(run.kind == "full" for run in deployed):
            message = f"{deployed[-1].name} put `{now.live.weights}` live, which its commit does not train"
            self._expect(now, 1, any(run.project.weights == now.live.weights for run in deployed), message)

    def _check_release(self, old: Live, now: Observation, deployed: list[Run]) -> None:
        """Checks guarantees 2 and 3 for a change of what is live."""
        if any(self._was_asked(run) for run in deployed):
            return
        new = now.live
        names = " or ".join(run.name for run in deployed) or "no run"
        for run in deployed:
            if run.day:
                self._expect(now, 3, not self._is_earlier_day(run, old), f"{run.name} replaced a later day's model with that of {run.day} unasked")

        old_tests, new_tests = ({(it.examples, it.scoring) for it in now.evaluations if it.weights == side.weights} for side in (old, new))
        is_same_test = bool(old_tests & new_tests)
        has_same_examples = bool({examples for examples, _ in old_tests} & {examples for examples, _ in new_tests})
        # Condition: `stored: allow` accepts results that an older scorer gave for the same examples.
        if self._pipeline.uses_stored_results and has_same_examples and not is_same_test:
            return
        if old.weights != new.weights:
            self._expect(now, 2, is_same_test, f"{names} replaced `{old.weights}` with `{new.weights}` unasked, and they never took the same test")

        # Condition: only `server:` covers the server, and `--only` leaves that evaluation out.
        covers_server = self._pipeline.evaluation == "server" and all(run.kind != "only" for run in deployed)
        pair = (old.answers, new.answers) if covers_server else (old.answers_without_server, new.answers_without_server)
        examples = min((run.project.test.size for run in deployed), default=Test().size)
        message = f"{names} took the accuracy from {old.strengths[0]}% to {new.strengths[0]}% unasked"
        self._expect(now, 3, not is_worse(*pair, examples), message)

    def _is_earlier_day(self, run: Run, live: Live) -> bool:
        return run.day is not None and run.day < self._days.get(live.weights, "")

    def _was_asked(self, run: Run) -> bool:
        """Returns whether a person accepted this run, or its pull request's verdict on the same model and champion."""
        return run.name in self._asked or any(
            past.run.name == run.merges and past.decision.is_yes and past.decision.question != "approval" and _is_same_change(past.run, run)
            for past in self._decisions
        )

    def _check_question(self, before: Observation, now: Observation, run: Run) -> None:
        """Checks guarantee 4 for a run that has just ended or begun to wait."""
        if not run.has_ended and run.question is None:
            return
        # The run could not be judged. It has to pass once it is retried.
        if now.scorer_is_down:
            return
        # Condition: pins, `--reuse` and `--only` ask, and so do weights that a person rolled back.
        if now.is_pinned or run.kind in ("reuse", "only") or run.project.weights in self._rolled_back:
            return
        # Condition: an earlier day than the live one asks.
        if self._is_earlier_day(run, before.live):
            return
        # Condition: `approval:` asks.
        is_routine = run.question == "approval" and self._pipeline.needs_approval and run.kind == "full"
        needs_person = run.question is not None and not is_routine
        need = f"needs a person ({run.question}): {run.explanation}"

        if self._alters_nothing(before, run):
            self._expect(now, 4, not needs_person, f"{run.name} alters no answer, but {need}")
            return
        for past in self._decisions:
            # Condition: what was decided in a pull request counts only if the team merges it.
            if past.run.kind == "pull request" and past.run.name not in (run.name, run.merges):
                continue
            if past.decision.question != "approval" and not past.was_pinned and _is_same_change(past.run, run):
                # A rejection that stands needs nobody. A pull request's `approve` is about its changed test.
                asks_again = run.question == "verdict" or (run.question == "override" and past.decision.is_yes)
                reply = "passed" if past.decision.is_yes else "rejected"
                self._expect(now, 4, not asks_again, f"a person {reply} the same change in {past.run.name}, but {run.name} {need}")
                return

    def _alters_nothing(self, before: Observation, run: Run) -> bool:
        # Condition: a changed test asks.
        project = run.project
        if run.base is not None:
            # On a base that is not live, any other edit puts forward a model that differs from the live one.
            if replace(project, readme_note=run.base.readme_note) == run.base:
                return True
            if project.test != run.base.test:
                return False

        # It must not undo a release that is on its way either.
        replaced = [before.live.strengths] + [other.project.strengths for other in _releases_under_way(before)]
        return all(strengths == project.strengths for strengths in replaced) and project.test == self._released_tests.get(before.live)


def is_worse(old: str, new: str, examples: int) -> bool:
    """Returns whether `new` loses more than the margin plus three standard errors of a paired test of that size."""
    losses = [(was == "0") - (got == "0") for was, got in zip(old, new)]
    mean = sum(losses) / len(losses)
    variance = sum((loss - mean) ** 2 for loss in losses) / len(losses)
    return mean > MARGIN_POINTS / 100 + 3 * math.sqrt(variance / examples)


def _releases_under_way(observation: Observation) -> list[Run]:
    return [run for run in observation.runs if not run.has_ended and run.kind != "pull request"]


def _is_same_change(first: Run, second: Run) -> bool:
    """Returns whether two runs have the same weights, test and server. The server's code includes the features."""
    return replace(first.project, readme_note=second.project.readme_note) == second.project
