"""Shows each check a hand-made history that breaks its guarantee, and a similar one that does not."""

from __future__ import annotations

import unittest
from dataclasses import replace

from .abilities import Abilities
from .actions import draw_history
from .edits import apply_edits
from .history import (
    Decision,
    Evaluation,
    Live,
    Move,
    Observation,
    Question,
    Revision,
    Rollback,
    Run,
    RunKind,
)
from .oracle import Oracle, is_worse
from .pipelines import CHAMPION, Pipeline
from .pipelines import FIRST_REGION as EU
from .pipelines import SECOND_REGION as US
from .questions import Prompt, read_question
from .toy import EASIER, Project

FIRST = Project(skill=65)
WORSE = replace(FIRST, skill=55, training=1)
BETTER = replace(FIRST, skill=75, training=2)
BEST = replace(FIRST, skill=85, training=3)
README = replace(FIRST, readme_note=1)
SERVER = Pipeline()
REGIONS = Pipeline(regions="parallel")

VERDICT = Question("verdict", doubts=frozenset({EU}))
OVERRIDE = replace(VERDICT, kind="override")
PIN = Question("verdict", pins=frozenset({EU}))
STOPPED = Question("verdict", says_stopped=True)
APPROVAL = Question("approval", EU, is_routine=True)
CANARY = Question("canary", EU, is_routine=True)


def answers(percent: int) -> str:
    return "0" * percent + "1" * (100 - percent)


class History:
    """Shows an oracle one move after the other. `FIRST` is live at the start, and all weights take one test."""

    def __init__(self, pipeline: Pipeline = SERVER) -> None:
        self._oracle = Oracle(pipeline)
        self._production = pipeline.production
        self._revisions = 0
        self.now = Observation(0, {}, None)
        self.release("first", FIRST)

    @property
    def broken(self) -> list[int]:
        return [breach.guarantee for breach in self._oracle.breaches]

    def show(self, now: Observation, *runs: Run, move: Move | None = None) -> History:
        """Observes `now`, with `runs` in place of those of their names."""
        evaluated = {it.weights for it in now.evaluations}
        evaluations = now.evaluations | {Evaluation(run.weights, "examples", "strict") for run in runs if run.weights not in evaluated}
        by_name = {run.name: run for run in (*now.runs, *runs)}
        self.now = replace(now, runs=tuple(by_name.values()), evaluations=evaluations, move=move or Move())
        self._oracle.observe(self.now)
        return self

    def revision(self, run: str, project: Project) -> Revision:
        self._revisions += 1
        with_server, without_server = map(answers, project.strengths)
        return Revision(self._revisions, run, Live(project.weights, with_server, without_server))

    def release(self, name: str, project: Project, kind: RunKind = "full", to: str | None = None) -> History:
        """The champion moves only if the release reaches all of production."""
        return self.deploy(Run(name, kind, project), project, to)

    def deploy(self, run: Run, served: Project, to: str | None = None, move: Move | None = None) -> History:
        deployments = [to] if to else self._production
        serving = {**self.now.serving, **{name: self.revision(run.name, served) for name in deployments}}
        now = replace(self.now, serving=serving, canaries={}, champion=self.now.champion if to else served.weights)
        return self.show(now, replace(run, has_ended=True, question=None, deployed=frozenset(deployments)), move=move)

    def ask(self, name: str, project: Project, question: Question) -> History:
        return self.show(self.now, asking(name, project, question))

    def agree(self, name: str) -> History:
        """Says yes to the run's question, and its release goes live."""
        run = self.now.run(name)
        return self.deploy(run, run.project, move=Move(decision=Decision(name)))

    def roll_back(self, to: Project, revision: int | None = None) -> History:
        now = replace(self.now, serving={EU: self.revision("first", to)}, champion=to.weights, pins=frozenset({EU}))
        return self.show(now, move=Move(rollback=Rollback(EU, revision)))

    def pin(self) -> History:
        """Runyard accepts the pin, and does not list it."""
        return self.show(self.now, move=Move(pinned=EU))

    def unpin(self) -> History:
        return self.show(replace(self.now, pins=frozenset()), move=Move(unpinned=frozenset({EU})))


def asking(name: str, project: Project, question: Question) -> Run:
    is_past_gate = question.kind in ("approval", "canary")
    return Run(name, "full", project, has_ended=question.kind == "override", has_bad_verdict=bool(question.doubts), is_past_gate=is_past_gate, question=question)


class ChampionTests(unittest.TestCase):
    def test_champion_may_differ_only_for_a_release_that_has_passed_its_gate(self) -> None:
        for question, champion, broken in (APPROVAL, BETTER, []), (APPROVAL, BEST, [1]), (PIN, BETTER, [1]):
            history = History().ask("second", BETTER, question)
            self.assertEqual(history.show(replace(history.now, champion=champion.weights)).broken, broken)

    def test_champion_is_checked_once_the_regions_agree(self) -> None:
        history = History(REGIONS).release("second", BETTER, to=EU)
        self.assertEqual(history.broken, [])
        self.assertEqual(history.release("third", BETTER, to=US).broken, [1])

    def test_trial_changes_neither_champion_nor_production(self) -> None:
        trial = Run("trial", "trial", BETTER, has_ended=True)
        history = History(REGIONS).release("second", BEST, to=EU)
        self.assertEqual(history.show(replace(history.now, champion=BETTER.weights), trial).broken, [1])
        self.assertEqual(History(REGIONS).release("trial", BETTER, "trial", to=EU).broken, [1])

    def test_full_run_deploys_the_weights_that_its_commit_trains(self) -> None:
        other = replace(BETTER, training=4)
        for run, broken in (Run("second", "full", other), [1]), (Run("second", "reuse", other), []):
            history = History()
            history.show(history.now, Run("rejected", "full", BETTER, has_ended=True))
            self.assertEqual(history.deploy(run, BETTER).broken, broken)

    def test_nightly_job_reads_the_live_weights_while_an_approval_waits(self) -> None:
        for read, broken in (BETTER, [1]), (FIRST, []):
            history = History().ask("second", BETTER, APPROVAL)
            self.assertEqual(history.show(history.now, move=Move(nightly_weights=read.weights)).broken, broken)


class SameTestTests(unittest.TestCase):
    def after(self, examples: str, scoring: str, pipeline: Pipeline = SERVER) -> History:
        history = History(pipeline)
        return history.show(replace(history.now, evaluations=history.now.evaluations | {Evaluation(BETTER.weights, examples, scoring)}))

    def test_other_examples_or_scoring_are_a_breach(self) -> None:
        self.assertEqual(self.after("examples", "strict").release("second", BETTER).broken, [])
        self.assertEqual(self.after("examples", "lenient").release("second", BETTER).broken, [2])
        self.assertEqual(self.after("easier", "strict").release("second", BETTER).broken, [2])

    def test_stored_results_excuse_only_the_scoring(self) -> None:
        stored = Pipeline(uses_stored_results=True)
        self.assertEqual(self.after("examples", "lenient", stored).release("second", BETTER).broken, [])
        self.assertEqual(self.after("easier", "strict", stored).release("second", BETTER).broken, [2])

    def test_yes_to_an_approval_does_not_excuse_another_test(self) -> None:
        self.assertEqual(self.after("easier", "strict").ask("second", BETTER, APPROVAL).agree("second").broken, [2])


class WorseModelTests(unittest.TestCase):
    def test_worse_means_the_margin_and_three_standard_errors(self) -> None:
        self.assertFalse(is_worse(answers(70), answers(67), 1000))
        self.assertTrue(is_worse(answers(70), answers(66), 1000))
        self.assertFalse(is_worse(answers(70), answers(66), 100))

    def test_worse_model_needs_a_yes_to_its_verdict(self) -> None:
        self.assertEqual(History().release("second", WORSE).broken, [3])
        self.assertEqual(History().ask("second", WORSE, OVERRIDE).agree("second").broken, [])

    def test_yes_to_another_question_does_not_count(self) -> None:
        for question in APPROVAL, CANARY, PIN, STOPPED:
            self.assertEqual(History().ask("second", WORSE, question).agree("second").broken, [3])

    def test_yes_to_another_run_does_not_count(self) -> None:
        history = History().ask("second", WORSE, VERDICT)
        history.show(history.now, asking("second", WORSE, APPROVAL), move=Move(decision=Decision("second")))
        self.assertEqual(history.release("third", replace(WORSE, training=4)).broken, [3])

    def test_yes_does_not_cover_a_later_release_of_that_deployment(self) -> None:
        history = History().ask("second", WORSE, VERDICT)
        history.show(history.now, asking("second", WORSE, APPROVAL), move=Move(decision=Decision("second")))
        self.assertEqual(history.release("third", BETTER).agree("second").broken, [3])

    def test_each_region_is_compared_with_what_it_serves(self) -> None:
        def split() -> History:
            return History(REGIONS).release("second", BEST, to=US)

        self.assertEqual(split().release("third", BETTER).broken, [3])
        self.assertEqual(split().ask("third", WORSE, OVERRIDE).agree("third").broken, [3])
        self.assertEqual(split().ask("third", BETTER, Question("verdict", doubts=frozenset({US}))).agree("third").broken, [])

    def test_yes_at_a_gate_covers_each_region_with_the_release_that_it_was_about(self) -> None:
        self.assertEqual(History(REGIONS).ask("second", WORSE, OVERRIDE).agree("second").broken, [])

    def test_each_gate_needs_a_yes_of_its_own(self) -> None:
        two_gates, unsafe = Pipeline(has_second_gate=True), Question("verdict", doubts_safety=True)
        self.assertEqual(History(two_gates).release("second", replace(BETTER, safety=40)).broken, [3])
        for project, question, broken in (BETTER, unsafe, []), (WORSE, VERDICT, [3]), (WORSE, unsafe, [3]):
            self.assertEqual(History(two_gates).ask("second", replace(project, safety=40), question).agree("second").broken, broken)

    def test_small_losses_add_up_only_with_an_anchor(self) -> None:
        for pipeline, broken in (Pipeline(has_anchor=True), [3]), (SERVER, []):
            history = History(pipeline)
            for step in 1, 2, 3:
                history.release(f"step {step}", replace(FIRST, skill=FIRST.skill - 2 * step))
            self.assertEqual(history.broken, broken)

    def test_canary_counts_as_live(self) -> None:
        history = History()
        canaries = {EU: history.revision("second", WORSE)}
        self.assertEqual(history.show(replace(history.now, canaries=canaries), asking("second", WORSE, CANARY)).broken, [3])

    def test_only_an_evaluation_through_the_server_covers_the_server(self) -> None:
        server, features = replace(FIRST, offset=-10), replace(FIRST, bonus=-10)
        self.assertEqual(History().release("second", server).broken, [3])
        self.assertEqual(History(Pipeline(evaluation="one-script")).release("second", server).broken, [])
        self.assertEqual(History().release("second", server, "only").broken, [])
        self.assertEqual(History().release("second", features, "only").broken, [3])


class NeedlessQuestionTests(unittest.TestCase):
    def test_neutral_change_asks_only_for_what_the_user_chose(self) -> None:
        self.assertEqual(History().ask("second", README, OVERRIDE).broken, [4])
        pinned = History()
        self.assertEqual(pinned.show(replace(pinned.now, pins=frozenset({EU})), asking("second", README, PIN)).broken, [])

        relabelled = replace(README, test=replace(README.test, wrong_labels=1))
        self.assertEqual(History().ask("second", relabelled, VERDICT).broken, [])

    def test_only_a_trial_may_count_as_an_experiment(self) -> None:
        for run, broken in (Run("second", "full", BETTER), [4]), (Run("second", "trial", BETTER), []):
            history = History()
            self.assertEqual(history.show(history.now, replace(run, has_ended=True, is_experiment=True)).broken, broken)

    def test_approval_asks_only_if_there_is_something_to_deploy(self) -> None:
        approving, retrained = Pipeline(needs_approval=True), replace(FIRST, training=4)
        self.assertEqual(History(approving).ask("second", retrained, APPROVAL).broken, [])
        self.assertEqual(History(approving).ask("second", retrained, VERDICT).broken, [4])
        self.assertEqual(History(approving).ask("second", README, APPROVAL).broken, [4])

    def test_better_model_passes_unless_a_region_has_a_still_better_one(self) -> None:
        self.assertEqual(History().ask("second", BETTER, OVERRIDE).broken, [4])
        self.assertEqual(History().ask("second", BETTER, VERDICT).broken, [4])
        self.assertEqual(History(REGIONS).release("second", BEST, to=US).ask("third", BETTER, VERDICT).broken, [])

    def test_pull_request_is_compared_with_its_base(self) -> None:
        pull = replace(asking("pull", replace(WORSE, readme_note=1), OVERRIDE), kind="pull request")
        for base, broken in (WORSE, [4]), (FIRST, []):
            history = History()
            self.assertEqual(history.show(history.now, replace(pull, base=base)).broken, broken)

    def test_override_of_a_pull_request_covers_its_merge(self) -> None:
        def overridden() -> History:
            pull = replace(asking("pull", WORSE, OVERRIDE), kind="pull request", base=FIRST)
            history = History()
            history.show(history.now, pull)
            return history.show(history.now, replace(pull, question=None), move=Move(decision=Decision("pull")))

        history = overridden()
        self.assertEqual(history.show(history.now, replace(asking("merge", WORSE, OVERRIDE), merges="pull")).broken, [4])
        self.assertEqual(overridden().deploy(Run("merge", "full", WORSE, merges="pull"), WORSE).broken, [])
        self.assertEqual(overridden().release("push", WORSE).broken, [3])

    def test_rejection_stands_until_its_run_is_retried(self) -> None:
        for name, move, broken in ("third", Move(), [4]), ("second", Move(retried="second"), []):
            history = History().ask("second", WORSE, VERDICT)
            history.show(history.now, Run("second", "full", WORSE, has_ended=True), move=Move(decision=Decision("second", is_yes=False)))
            self.assertEqual(history.show(history.now, asking(name, WORSE, VERDICT), move=move).broken, broken)

    def test_run_by_hand_takes_back_a_rejection(self) -> None:
        history = History().ask("second", WORSE, VERDICT)
        history.show(history.now, Run("second", "full", WORSE, has_ended=True), move=Move(decision=Decision("second", is_yes=False)))
        self.assertEqual(history.show(history.now, replace(asking("third", WORSE, VERDICT), is_by_hand=True)).broken, [])


class HoldTests(unittest.TestCase):
    def rolled_back(self) -> History:
        return History().release("second", BETTER).roll_back(FIRST)

    def test_rollback_that_changes_nothing_is_a_breach_unless_its_target_cannot_start(self) -> None:
        for can_start, broken in (True, [5]), (False, []):
            history = History().release("second", BETTER)
            self.assertEqual(history.show(history.now, move=Move(rollback=Rollback(EU, can_start=can_start))).broken, broken)

    def test_rollback_goes_back_one_release_or_to_the_named_one(self) -> None:
        for project, to, broken in (BETTER, None, []), (FIRST, None, [5]), (FIRST, 1, []), (BETTER, 1, [5]):
            self.assertEqual(History().release("second", BETTER).release("third", BEST).roll_back(project, to).broken, broken)

    def test_rollback_may_name_a_revision_that_an_earlier_one_has_restarted(self) -> None:
        self.assertEqual(self.rolled_back().unpin().release("third", BEST).roll_back(FIRST, 1).broken, [])

    def test_rollback_holds_until_a_yes_or_an_unpin(self) -> None:
        self.assertEqual(self.rolled_back().release("third", BEST).broken, [5])
        self.assertEqual(self.rolled_back().ask("third", BEST, PIN).agree("third").broken, [])
        self.assertEqual(self.rolled_back().unpin().release("third", BEST).broken, [])

    def test_rolled_back_weights_return_only_after_a_yes_to_that(self) -> None:
        self.assertEqual(self.rolled_back().unpin().release("third", BETTER).broken, [5])
        self.assertEqual(self.rolled_back().ask("third", BETTER, PIN).agree("third").broken, [5])
        self.assertEqual(self.rolled_back().unpin().ask("third", BETTER, STOPPED).agree("third").broken, [])

    def test_alias_that_is_moved_back_holds_like_a_rollback(self) -> None:
        def moved_back(served: Project = FIRST) -> History:
            history = History().release("second", BETTER)
            now = replace(history.now, serving={EU: history.revision("", served)}, champion=served.weights, pins=frozenset({CHAMPION}))
            return history.show(now, move=Move(alias_moved_to=FIRST.weights))

        pin = replace(PIN, pins=frozenset({CHAMPION}))
        self.assertEqual(moved_back(BETTER).broken, [5])
        self.assertEqual(moved_back().release("third", BEST).broken, [5])
        self.assertEqual(moved_back().ask("third", BEST, pin).agree("third").broken, [])
        self.assertEqual(moved_back().ask("third", BETTER, pin).agree("third").broken, [5])

    def test_weights_of_a_cancelled_canary_return_only_after_a_yes(self) -> None:
        def cancelled() -> History:
            history = History()
            history.show(replace(history.now, canaries={EU: history.revision("second", BETTER)}), asking("second", BETTER, CANARY))
            return history.show(replace(history.now, canaries={}), Run("second", "full", BETTER, has_ended=True), move=Move(cancelled="second"))

        self.assertEqual(cancelled().release("third", BETTER).broken, [5])
        self.assertEqual(cancelled().ask("third", BETTER, STOPPED).agree("third").broken, [])

    def test_release_during_a_pin_needs_a_yes_to_that_pin(self) -> None:
        self.assertEqual(History().pin().release("second", BETTER).broken, [5])
        self.assertEqual(History().pin().ask("second", BETTER, APPROVAL).agree("second").broken, [5])
        self.assertEqual(History().pin().unpin().release("second", BETTER).broken, [])

        approved = History().pin().ask("second", BETTER, PIN).agree("second")
        self.assertEqual(approved.broken, [])
        self.assertEqual(approved.release("third", BEST).broken, [5])

    def test_approval_is_not_skipped_and_is_given_for_its_own_stage(self) -> None:
        approving = Pipeline(needs_approval=True)
        self.assertEqual(History(approving).release("second", BETTER).broken, [5])
        self.assertEqual(History(approving).ask("second", BETTER, PIN).agree("second").broken, [5])
        self.assertEqual(History(approving).ask("second", BETTER, APPROVAL).agree("second").broken, [])
        self.assertEqual(History(replace(approving, regions="parallel")).ask("second", BETTER, APPROVAL).agree("second").broken, [5])


class DayTests(unittest.TestCase):
    def after_tenth(self) -> History:
        return History().deploy(Run("tenth", "full", BETTER, day="2026-03-10"), BETTER)

    def test_earlier_day_must_ask_and_a_later_one_must_not(self) -> None:
        equal = replace(BETTER, training=4)
        for day, if_released, if_asking in ("2026-03-09", [3], []), ("2026-03-11", [], [4]):
            self.assertEqual(self.after_tenth().deploy(Run("next", "full", equal, day=day), equal).broken, if_released)
            history = self.after_tenth()
            self.assertEqual(history.show(history.now, replace(asking("next", equal, VERDICT), day=day)).broken, if_asking)

    def test_undated_release_keeps_the_day(self) -> None:
        history = self.after_tenth().release("undated", replace(BETTER, training=4))
        ninth = replace(asking("ninth", replace(BETTER, training=5), VERDICT), day="2026-03-09")
        self.assertEqual(history.show(history.now, ninth).broken, [])


class QuestionTests(unittest.TestCase):
    def read(self, *objections: str, has_bad_verdict: bool = False) -> Question:
        prompt = Prompt("verdict", "", "", objections, "churn-9 against churn@1", has_bad_verdict)
        return read_question(prompt, {EU: 1, US: 12}, [(EU, "churn is pinned, because it was rolled back")])

    def test_verdict_doubts_the_deployments_that_serve_a_model_of_its_report(self) -> None:
        self.assertEqual(self.read(has_bad_verdict=True), VERDICT)

    def test_objection_doubts_only_the_deployment_that_it_names(self) -> None:
        self.assertEqual(self.read("churn-9 has not passed against churn@12, which churn-us serves").doubts, {US})

    def test_one_objection_can_doubt_the_champion_and_another_deployment(self) -> None:
        self.assertEqual(self.read("the champion scores worse; churn-us serves churn@12, and this model is worse").doubts, {EU, US})

    def test_pin_and_rollback_are_separate_questions(self) -> None:
        self.assertEqual(self.read("churn is pinned, because it was rolled back (approving this release ends that pin)"), PIN)
        self.assertEqual(self.read("churn@2 was rolled back on churn"), STOPPED)


class DrawingTests(unittest.TestCase):
    def test_seed_gives_one_sequence(self) -> None:
        pipeline, actions = draw_history(7, 20, Abilities())
        self.assertEqual(draw_history(7, 5, Abilities()), (pipeline, actions[:5]))
        self.assertNotEqual(draw_history(8, 20, Abilities())[1], actions)

    def test_half_of_each_kind_of_seeds_write_no_default(self) -> None:
        pipelines = [draw_history(seed, 0, Abilities())[0] for seed in range(1, 5)]
        self.assertEqual(len({(it.is_from_init, it.is_shortest) for it in pipelines}), 4)

    def test_no_model_saturates_the_easier_test(self) -> None:
        self.assertLess(apply_edits(Project(), ["better weights"] * 20, 1).strengths[0] + EASIER, 100)
