"""Checks the five guarantees. It knows the toy project and what the team chose, and none of Runyard's rules.

Each exemption is marked "Condition", and names something that the user chose.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace

from .history import Live, Observation, Question, Revision, Rollback, Run
from .pipelines import ANCHOR_POINTS, CHAMPION, MARGIN_POINTS, Pipeline
from .toy import Project, Test

GUARANTEES = {
    1: "The champion is what is live",
    2: "Both sides take the same test",
    3: "A worse model never goes live unasked",
    4: "A change that alters no answer needs no person, a better model passes, and nobody decides the same thing twice",
    5: "A rollback and a pin hold",
}


@dataclass(frozen=True)
class Breach:
    step: int
    guarantee: int
    message: str


@dataclass(frozen=True)
class _Reply:
    run: Run
    question: Question
    is_yes: bool
    seen: Observation  # The state in which the person replied.


@dataclass(frozen=True)
class _Arrival:
    """A run's release gets some or all of a deployment's traffic."""

    deployment: str
    run: Run
    old: Live
    new: Live


@dataclass(frozen=True)
class _Decay:
    """Releases on one test that each scored lower than the one before, and that nobody was asked about."""

    start: str  # The answers before the first of them.
    last: Live
    test: Test


class Oracle:
    def __init__(self, pipeline: Pipeline) -> None:
        self.breaches: list[Breach] = []
        self.checks: Counter[int] = Counter()  # How often each guarantee applied.

        self._pipeline = pipeline
        self._last: Observation | None = None
        self._yeses: list[_Reply] = []
        self._standing_verdicts: list[_Reply] = []  # Decisions on verdicts against what production serves now.
        self._released_tests: dict[tuple[str, Live], Test] = {}
        self._days: dict[str, str] = {}  # The day for which each set of weights was released, or else that of its predecessor.

        self._decays: dict[str, _Decay] = {}  # By deployment.

        # By deployment, oldest first. A rollback removes the revisions that it passes.
        self._served: dict[str, list[Revision]] = {name: [] for name in pipeline.deployments}
        self._ever_served: dict[tuple[str, int], Revision] = {}  # By deployment and number.
        self._pinned: set[str] = set()
        self._held_by_rollback: set[str] = set()
        self._may_pass_pin: set[tuple[str, str]] = set()  # A run and a deployment.
        self._stopped_weights: set[str] = set()  # Taken out of service, and not allowed again since.
        self._suspect_weights: set[str] = set()  # Those of every release that was ever rolled back, or cancelled as a canary.

    def observe(self, now: Observation) -> None:
        before = self._last or now
        earlier = {run.name: run for run in self._last.runs} if self._last else {}
        self._last = now
        changed = [run for run in now.runs if run.name not in earlier or _progress(run) != _progress(earlier[run.name]) or run.name == now.move.retried]

        self._note_move(before, now)
        self._check_champion(before, now, changed)
        if now.move.rollback:
            self._check_rollback(before, now, now.move.rollback)
        if weights := now.move.alias_moved_to:
            self._check_alias_move(before, now, weights)
        for arrival in _arrivals(before, now):
            self._check_holds(before, now, arrival)
            if arrival.deployment in self._pipeline.production:
                self._check_origin(now, arrival)
                self._check_quality(now, arrival)
        if now is not before:
            for run in changed:
                self._check_question(before, now, run)
        self._note_releases(before, now, earlier)

    def _expect(self, now: Observation, guarantee: int, holds: bool, message: str) -> None:
        self.checks[guarantee] += 1
        if not holds and all(breach.message != message for breach in self.breaches):
            self.breaches.append(Breach(now.step, guarantee, message))

    def _production(self, observation: Observation) -> list[Live]:
        return [observation.serving[name].live for name in self._pipeline.production]

    # What the team has decided, and what has been released.

    def _note_move(self, before: Observation, now: Observation) -> None:
        move = now.move
        if move.decision and (question := before.run(move.decision.run).question):
            self._note_reply(_Reply(before.run(move.decision.run), question, move.decision.is_yes, before))
        # Condition: a person who retries a rejected run, or runs its change by hand, takes back the rejection.
        by_hand = [run for run in now.runs if run.is_by_hand and all(run.name != earlier.name for earlier in before.runs)]
        self._standing_verdicts = [
            past
            for past in self._standing_verdicts
            if past.is_yes or past.run.name != move.retried and not any(_is_same_change(past.run, run) for run in by_hand)
        ]
        if move.cancelled:
            self._withdraw_verdicts(before.run(move.cancelled))
            for name, canary in before.canaries.items():
                if canary.run == move.cancelled:
                    self._note_stopped(canary.live, now.serving[name].live)

        self._pinned -= move.unpinned
        self._held_by_rollback -= move.unpinned
        if move.pinned:
            self._pinned.add(move.pinned)
        rolled_back = move.rollback.deployment if move.rollback else move.alias_moved_to and CHAMPION
        if rolled_back:
            self._held_by_rollback.add(rolled_back)
        # A yes does not cover a later pin.
        newly_held = rolled_back or move.pinned
        self._may_pass_pin = {(run, name) for run, name in self._may_pass_pin if name != newly_held}

    def _note_reply(self, reply: _Reply) -> None:
        if not reply.is_yes:
            self._withdraw_verdicts(reply.run)
        # Condition: a decision during a pin, or on a trial, may be about that alone.
        if reply.question.kind in ("verdict", "override") and not reply.seen.pins and reply.run.kind != "trial":
            self._standing_verdicts.append(reply)
        if reply.is_yes:
            self._yeses.append(reply)
            self._may_pass_pin |= {(reply.run.name, name) for name in reply.question.pins}
            if reply.question.says_stopped and reply.run.kind != "pull request":
                self._stopped_weights.discard(reply.run.weights)

    def _withdraw_verdicts(self, stopped: Run) -> None:
        # Condition: a person who cancels or rejects a run takes back the earlier decisions on its change.
        self._standing_verdicts = [past for past in self._standing_verdicts if not _is_same_change(past.run, stopped)]

    def _note_stopped(self, left: Live, remaining: Live) -> None:
        self._suspect_weights.add(left.weights)
        if left.weights != remaining.weights:
            self._stopped_weights.add(left.weights)

    def _note_releases(self, before: Observation, now: Observation, earlier: dict[str, Run]) -> None:
        if self._production(now) != self._production(before):
            self._standing_verdicts.clear()
        for name, served in self._served.items():
            self._ever_served[name, now.serving[name].number] = now.serving[name]
            if now.serving[name] not in served[-1:]:
                served.append(now.serving[name])
        for run in now.runs:
            for name in run.deployed - (earlier[run.name].deployed if run.name in earlier else frozenset()):
                # A release that answers like its predecessor is no arrival, but ends the hold too.
                self._held_by_rollback -= {held for held in (name, CHAMPION) if (run.name, held) in self._may_pass_pin}
                self._days[run.project.weights] = run.day or self._days.get(before.serving[name].live.weights, "")
                if run.kind != "only":
                    self._released_tests[name, now.serving[name].live] = run.project.test

    # Guarantee 1.

    def _check_champion(self, before: Observation, now: Observation, changed: list[Run]) -> None:
        if changed and all(run.kind == "trial" for run in changed) and not now.move.rollback:
            message = f"{changed[-1].name} was not meant for production, but made `{now.champion}` the champion"
            self._expect(now, 1, now.champion == before.champion, message)

        # Condition: the production deployments serve the same release: its weights and its code.
        (live, _), *others = {(it.weights, it.code) for it in self._production(now)}
        if others:
            return
        # Condition: a release that has passed its gate and waits for a person may have the alias already.
        allowed = {live} | {run.weights for run in _releases_under_way(now) if run.is_past_gate}
        self._expect(now, 1, now.champion in allowed, f"the weights `{live}` are live, but the champion has `{now.champion}`")
        if (nightly := now.move.nightly_weights) is not None:
            self._expect(now, 1, nightly == live, f"the weights `{live}` are live, but the nightly job read `{nightly}`")

    def _check_origin(self, now: Observation, arrival: _Arrival) -> None:
        run, put = arrival.run, f"put `{arrival.new.weights}` on {arrival.deployment}"
        # Condition: `--reuse` and `--only` take other weights than their commit trains.
        if run.kind == "full":
            self._expect(now, 1, run.weights == arrival.new.weights, f"{run.name} {put}, which its code does not train")
        elif run.kind in ("trial", "pull request"):
            self._expect(now, 1, False, f"{run.name} was not meant for production, but {put}")

    # Guarantees 2 and 3.

    def _check_quality(self, now: Observation, arrival: _Arrival) -> None:
        name, run, old, new = arrival.deployment, arrival.run, arrival.old, arrival.new
        yeses = [yes for yes in self._yeses if yes.run.name == run.name or _carries_over(yes.run, run)]
        if run.day and not any(yes.question.says_older for yes in yeses):
            self._expect(now, 3, not self._is_earlier_day(run, old), f"{run.name} replaced a later day's model with that of {run.day} unasked")
        if self._pipeline.has_second_gate and not any(yes.question.doubts_safety for yes in yeses):
            self._expect(now, 3, new.safety >= old.safety, f"{run.name} took {name} from {old.safety}% to {new.safety}% in the second gate's test unasked")
        for yes in yeses:
            # A gate's report names one version, but the same weights and code may serve elsewhere under another number.
            doubted = yes.question.doubts & {name} if yes.question.deployment else yes.question.doubts
            if yes.seen.serving[name].live == old and any(yes.seen.serving[it].live == old for it in doubted):
                return

        old_tests, new_tests = ({(it.examples, it.scoring) for it in now.evaluations if it.weights == side.weights} for side in (old, new))
        shared_examples = {examples for examples, _ in old_tests} & {examples for examples, _ in new_tests}
        scorings = {scoring for examples, scoring in old_tests | new_tests if examples in shared_examples}
        # Condition: `stored: allow` accepts results that an older scorer gave for the same examples.
        if self._pipeline.uses_stored_results and len(scorings) > 1:
            return
        if old.weights != new.weights:
            message = f"{run.name} replaced `{old.weights}` with `{new.weights}` on {name} unasked, and they never took the same test"
            self._expect(now, 2, bool(old_tests & new_tests), message)

        # Condition: only `server:` covers the server, and `--only` leaves that evaluation out.
        covers_server = self._pipeline.evaluation == "server" and run.kind != "only"
        pair = (old.answers, new.answers) if covers_server else (old.answers_without_server, new.answers_without_server)
        message = f"{run.name} took {name} from {old.strengths[0]}% to {new.strengths[0]}% unasked"
        self._expect(now, 3, not is_worse(*pair, run.project.test.size), message)
        # Condition: `inconclusive: allow` also passes a model that may be too far below its anchor.
        if self._pipeline.has_anchor and self._pipeline.inconclusive != "allow" and run.kind == "full":
            self._check_decay(now, arrival, *pair)

    def _check_decay(self, now: Observation, arrival: _Arrival, old: str, new: str) -> None:
        name, test = arrival.deployment, arrival.run.project.test
        decay = self._decays.pop(name, None)
        if new.count("0") >= old.count("0"):
            return
        start = decay.start if decay and (decay.last, decay.test) == (arrival.old, test) else old
        self._decays[name] = _Decay(start, arrival.new, test)
        if start == old:
            return
        message = f"releases up to {arrival.run.name} took {name} from {start.count('0')}% to {new.count('0')}% unasked, despite the anchor"
        self._expect(now, 3, not is_worse(start, new, test.size, ANCHOR_POINTS), message)

    def _is_earlier_day(self, run: Run, live: Live) -> bool:
        return run.day is not None and run.day < self._days.get(live.weights, "")

    # Guarantee 4.

    def _check_question(self, before: Observation, now: Observation, run: Run) -> None:
        """Checks a run that has just ended or begun to wait."""
        if not run.has_ended and run.question is None:
            return
        if run.is_experiment:
            self._expect(now, 4, run.kind == "trial", f"{run.name} was meant to release, but was only judged as an experiment")
        # The run could not be judged. It has to pass once it is retried.
        if now.scorer_is_down:
            return
        # Condition: `--reuse` and `--only` ask.
        if run.kind in ("reuse", "only"):
            return
        # Later stages ask after production may have changed, so the verdict is checked while it is new.
        if self._is_better(before, run) and not before.run(run.name).has_bad_verdict:
            self._expect(now, 4, not run.has_bad_verdict, f"{run.name} is better than production, but did not pass: {run.explanation}")

        # Condition: pins ask, and so do weights that were rolled back or whose canary was cancelled.
        if now.pins or run.weights in self._suspect_weights:
            return
        # Condition: a server that `--only` gave some regions alone was never evaluated, so replacing it asks.
        regions = [before.serving[name] for name in self._pipeline.production]
        if len({it.live.code for it in regions}) > 1 and any(before.run(it.run).kind == "only" for it in regions):
            return
        # Condition: an earlier day than the live one asks.
        if any(self._is_earlier_day(run, live) for live in self._production(before)):
            return
        question = run.question
        need = f"needs a person ({question and question.kind}): {run.explanation}"

        if self._alters_nothing(before, run):
            # Condition: `approval:` and a canary's step ask, unless every deployment has this code already.
            may_ask = question is None or question.is_routine and not self._is_deployed_everywhere(before, run)
            self._expect(now, 4, may_ask, f"{run.name} alters no answer, but {need}")
            return
        for past in self._standing_verdicts:
            # A decision at one gate says nothing about the other's test.
            if question is not None and question.doubts_safety != past.question.doubts_safety:
                continue
            if past.run.name == run.name or _carries_over(past.run, run):
                # A rejection that stands needs nobody. A pull request's `approve` is about its changed test.
                asks_again = question is not None and (question.kind == "verdict" or question.kind == "override" and past.is_yes)
                reply = "passed" if past.is_yes else "rejected"
                self._expect(now, 4, not asks_again, f"a person {reply} the same change in {past.run.name}, but {run.name} {need}")
                return

    def _rivals(self, before: Observation, run: Run) -> list[tuple[int, int]] | None:
        """Returns the strengths of what a run would replace: production, and the releases on their way there."""
        # Condition: a changed test asks.
        if any(self._released_tests.get((name, before.serving[name].live)) != run.project.test for name in self._pipeline.production):
            return None
        rivals: list[Live | Project] = [*self._production(before), *(other.project for other in _releases_under_way(before) if other.name != run.name)]
        # Condition: the second gate stops a less safe model, whatever its accuracy.
        if any(rival.safety > run.project.safety for rival in rivals):
            return None
        return [rival.strengths for rival in rivals]

    def _is_better(self, before: Observation, run: Run) -> bool:
        # Condition: only `server:` covers the server.
        side = 0 if self._pipeline.evaluation == "server" else 1
        rivals = self._rivals(before, run)
        return rivals is not None and all(run.project.strengths[side] > rival[side] + MARGIN_POINTS for rival in rivals)

    def _alters_nothing(self, before: Observation, run: Run) -> bool:
        if run.base is not None:
            # On a base that is not live, any other edit puts forward a model that differs from the live one.
            if _has_same_code(run.project, run.base):
                return True
            if run.project.test != run.base.test:
                return False
        rivals = self._rivals(before, run)
        # Condition: a dependent deployment that has kept other weights would get new ones.
        keeps_dependent = before.dependent_weights in (None, *(live.weights for live in self._production(before)))
        return keeps_dependent and rivals is not None and all(rival == run.project.strengths for rival in rivals)

    def _is_deployed_everywhere(self, before: Observation, run: Run) -> bool:
        origins = [before.run(revision.run) for revision in before.serving.values()]
        return all(origin.weights == run.weights and _has_same_code(origin.project, run.project) for origin in origins)

    # Guarantee 5.

    def _check_rollback(self, before: Observation, now: Observation, rollback: Rollback) -> None:
        name = rollback.deployment
        if name not in self._served:
            self._suspect_weights.update(live.weights for live in self._production(before))
            return
        served, got = self._served[name], now.serving[name]
        left = before.canaries.get(name, before.serving[name])
        targets = self._rollback_targets(rollback, left)
        target = next((it for it in targets if it.live == got.live), None)

        has_left = name not in now.canaries and got.number != left.number
        # Condition: the target can start.
        if has_left or rollback.can_start:
            message = f"after the rollback of revision {left.number}, {name} serves revision {got.number} with `{got.live.weights}`"
            self._expect(now, 5, has_left and target is not None, f"{message}, and not the earlier release")

        self._note_stopped(left.live, got.live)
        if has_left and target is not None:
            # The target may be in the list only as the copy that an earlier rollback started.
            copies = [index for index, it in enumerate(served) if it.live == target.live]
            index = served.index(target) if target in served else max(copies, default=len(served))
            self._suspect_weights.update(it.live.weights for it in served[index + 1 :])
            del served[index:]

    def _check_alias_move(self, before: Observation, now: Observation, weights: str) -> None:
        for name in self._pipeline.production:
            got = now.serving[name].live
            self._expect(now, 5, got.weights == weights, f"the alias was moved back to `{weights}`, but {name} serves `{got.weights}`")
            self._note_stopped(before.serving[name].live, got)
        # Condition: the person has chosen these weights.
        self._stopped_weights.discard(weights)

    def _rollback_targets(self, rollback: Rollback, left: Revision) -> list[Revision]:
        """Returns the revisions that count as the earlier release, newest first."""
        if rollback.to is not None:
            return [self._ever_served[rollback.deployment, rollback.to]]
        targets = []
        for revision in reversed(self._served[rollback.deployment]):
            if revision != left:
                targets.append(revision)
                # Condition: a rollback may pass releases that look the same, or that were rolled back before.
                if revision.live != left.live and revision.live.weights not in self._suspect_weights:
                    break
        return targets

    def _check_holds(self, before: Observation, now: Observation, arrival: _Arrival) -> None:
        name, run, weights = arrival.deployment, arrival.run.name, arrival.new.weights
        put = f"{run} put `{weights}` on {name}"

        if name in self._pinned | self._held_by_rollback | (before.pins - now.move.unpinned):
            self._expect(now, 5, (run, name) in self._may_pass_pin, f"{put}, and nobody was asked about its pin or rollback")
            # Condition: a release that a person let through ends a rollback's hold, unless Runyard still lists the pin.
            if name not in now.canaries:
                self._held_by_rollback.discard(name)
        # Condition: `--only` does not move the alias.
        if CHAMPION in self._held_by_rollback and arrival.run.kind != "only" and name in self._pipeline.production:
            self._expect(now, 5, (run, CHAMPION) in self._may_pass_pin, f"{put}, and nobody was asked although the alias was moved back")
        if weights in self._suspect_weights and weights != arrival.old.weights:
            self._expect(now, 5, weights not in self._stopped_weights, f"{put} unasked, although they had been rolled back or cancelled")
        if name in self._pipeline.approved_deployments:
            is_approved = any((yes.run.name, yes.question.kind, yes.question.deployment) == (run, "approval", name) for yes in self._yeses)
            self._expect(now, 5, is_approved, f"{put} without its `approval:`")


def is_worse(old: str, new: str, examples: int, margin_points: int = MARGIN_POINTS) -> bool:
    """Returns whether `new` loses more than the margin plus three standard errors of a paired test of that size."""
    losses = [(was == "0") - (got == "0") for was, got in zip(old, new)]
    mean = sum(losses) / len(losses)
    variance = sum((loss - mean) ** 2 for loss in losses) / len(losses)
    return mean > margin_points / 100 + 3 * math.sqrt(variance / examples)


def _arrivals(before: Observation, now: Observation) -> Iterator[_Arrival]:
    """Returns each canary that has started, and each change of what serves, apart from those that a person has ordered."""
    if now.move.alias_moved_to:
        return
    for name, old in before.serving.items():
        if now.move.rollback and now.move.rollback.deployment == name:
            continue
        for new, previous in (now.serving[name], old), (now.canaries.get(name), before.canaries.get(name)):
            if new is not None and new != previous and new.live != old.live:
                yield _Arrival(name, now.run(new.run), old.live, new.live)


def _progress(run: Run) -> object:
    """Leaves out what a question is about, which changes with what is served."""
    question = run.question and (run.question.kind, run.question.deployment, run.question.is_routine)
    return replace(run, question=None), question


def _releases_under_way(observation: Observation) -> list[Run]:
    return [run for run in observation.runs if not run.has_ended and run.kind not in ("pull request", "trial")]


def _has_same_code(first: Project, second: Project) -> bool:
    return replace(first, readme_note=second.readme_note) == second


def _is_same_change(first: Run, second: Run) -> bool:
    """Returns whether two runs have the same weights, test and server. The server's code includes the features."""
    return first.weights == second.weights and _has_same_code(first.project, second.project)


def _carries_over(decided: Run, later: Run) -> bool:
    """Returns whether a decision on the verdict of one run is also one on that of another."""
    # Condition: what was decided in a pull request counts only for its merge.
    return (decided.kind != "pull request" or decided.name == later.merges) and _is_same_change(decided, later)
