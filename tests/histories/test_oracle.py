"""Shows each check a hand-made history that breaks its guarantee, and a similar one that does not."""

from __future__ import annotations

import unittest
from dataclasses import replace

from .actions import draw_history
from .history import Decision, Evaluation, Live, Observation, Question, Run, RunKind
from .oracle import Oracle, is_worse
from .pipelines import Pipeline
from .toy import Project

FIRST = Project()
WORSE = replace(FIRST, skill=55, training=1)
BETTER = replace(FIRST, skill=75, training=2)
README = replace(FIRST, readme_note=1)
SERVER = Pipeline()


def answers(percent: int) -> str:
    return "0" * percent + "1" * (100 - percent)


def released(name: str, project: Project, kind: RunKind = "full") -> Run:
    return Run(name, kind, project, has_ended=True, has_deployed=True)


def asking(name: str, project: Project, question: Question) -> Run:
    return Run(name, "full", project, has_ended=question == "override", question=question)


def seen(live: Project, *runs: Run) -> Observation:
    """Returns an observation in which `live` serves and is the champion, and all weights took one test."""
    runs = (released("first", FIRST), *runs)
    evaluations = frozenset(Evaluation(run.project.weights, "examples", "strict") for run in runs)
    return Observation(len(runs), Live(live.weights, *map(answers, live.strengths)), live.weights, runs, evaluations)


def broken(*observations: Observation, pipeline: Pipeline = SERVER) -> list[int]:
    """Returns the guarantees that the observations break after the first release."""
    oracle = Oracle(pipeline)
    for observation in seen(FIRST), *observations:
        oracle.observe(observation)
    return [breach.guarantee for breach in oracle.breaches]


class ChampionTests(unittest.TestCase):
    def test_champion_may_differ_only_while_a_release_is_under_way(self) -> None:
        self.assertEqual(broken(replace(seen(FIRST), champion=BETTER.weights)), [1])
        self.assertEqual(broken(replace(seen(FIRST, asking("second", BETTER, "approval")), champion=BETTER.weights)), [])

    def test_full_run_deploys_the_weights_that_its_commit_trains(self) -> None:
        other = replace(BETTER, training=3)
        evaluations = frozenset(Evaluation(it.weights, "examples", "strict") for it in (FIRST, BETTER))
        self.assertEqual(broken(replace(seen(BETTER, released("second", other)), evaluations=evaluations)), [1])
        self.assertEqual(broken(replace(seen(BETTER, released("second", other, "reuse")), evaluations=evaluations)), [])

    def test_nightly_job_reads_the_live_weights_while_an_approval_waits(self) -> None:
        waiting = seen(FIRST, asking("second", BETTER, "approval"))
        self.assertEqual(broken(replace(waiting, nightly_weights=BETTER.weights)), [1])
        self.assertEqual(broken(replace(waiting, nightly_weights=FIRST.weights)), [])


class SameTestTests(unittest.TestCase):
    def release_after(self, examples: str, scoring: str) -> Observation:
        evaluations = {Evaluation(FIRST.weights, "examples", "strict"), Evaluation(BETTER.weights, examples, scoring)}
        return replace(seen(BETTER, released("second", BETTER)), evaluations=frozenset(evaluations))

    def test_other_examples_or_scoring_are_a_breach(self) -> None:
        self.assertEqual(broken(self.release_after("examples", "strict")), [])
        self.assertEqual(broken(self.release_after("examples", "lenient")), [2])
        self.assertEqual(broken(self.release_after("easier", "strict")), [2])

    def test_stored_results_excuse_only_the_scoring(self) -> None:
        stored = Pipeline(uses_stored_results=True)
        self.assertEqual(broken(self.release_after("examples", "lenient"), pipeline=stored), [])
        self.assertEqual(broken(self.release_after("easier", "strict"), pipeline=stored), [2])


class WorseModelTests(unittest.TestCase):
    def test_worse_means_the_margin_and_three_standard_errors(self) -> None:
        self.assertFalse(is_worse(answers(70), answers(67), 1000))
        self.assertTrue(is_worse(answers(70), answers(66), 1000))
        self.assertFalse(is_worse(answers(70), answers(66), 100))

    def test_worse_model_needs_a_yes_or_a_rollback(self) -> None:
        live = seen(WORSE, released("second", WORSE))
        self.assertEqual(broken(live), [3])
        self.assertEqual(broken(seen(FIRST, asking("second", WORSE, "override")), replace(live, decision=Decision("second", "override"))), [])
        self.assertEqual(broken(replace(seen(WORSE), rolled_back=True)), [])

    def test_yes_to_another_run_does_not_count(self) -> None:
        other = asking("second", BETTER, "verdict")
        live = replace(seen(WORSE, other, released("third", WORSE)), decision=Decision("second", "verdict"))
        self.assertEqual(broken(seen(FIRST, other), live), [3])

    def test_only_an_evaluation_through_the_server_covers_the_server(self) -> None:
        server, features = replace(FIRST, offset=-10), replace(FIRST, bonus=-10)
        self.assertEqual(broken(seen(server, released("second", server))), [3])
        self.assertEqual(broken(seen(server, released("second", server)), pipeline=Pipeline(evaluation="one-script")), [])
        self.assertEqual(broken(seen(server, released("second", server, "only"))), [])
        self.assertEqual(broken(seen(features, released("second", features, "only"))), [3])


class NeedlessQuestionTests(unittest.TestCase):
    def test_neutral_change_asks_only_for_what_the_user_chose(self) -> None:
        self.assertEqual(broken(seen(FIRST, asking("second", README, "override"))), [4])
        self.assertEqual(broken(replace(seen(FIRST, asking("second", README, "verdict")), is_pinned=True)), [])

        approving = Pipeline(needs_approval=True)
        self.assertEqual(broken(seen(FIRST, asking("second", README, "approval")), pipeline=approving), [])
        self.assertEqual(broken(seen(FIRST, asking("second", README, "verdict")), pipeline=approving), [4])

        relabelled = replace(README, test=replace(README.test, wrong_labels=1))
        self.assertEqual(broken(seen(FIRST, asking("second", relabelled, "verdict"))), [])

    def test_pull_request_is_compared_with_its_base(self) -> None:
        pull = replace(asking("pull", replace(WORSE, readme_note=1), "override"), kind="pull request")
        self.assertEqual(broken(seen(FIRST, replace(pull, base=WORSE))), [4])
        self.assertEqual(broken(seen(FIRST, replace(pull, base=FIRST))), [])

    def test_override_of_a_pull_request_covers_its_merge(self) -> None:
        pull = replace(asking("pull", WORSE, "override"), kind="pull request", base=FIRST)
        passed = replace(pull, question=None)
        start = seen(FIRST, pull), replace(seen(FIRST, passed), decision=Decision("pull", "override"))

        self.assertEqual(broken(*start, seen(FIRST, passed, replace(asking("merge", WORSE, "override"), merges="pull"))), [4])
        self.assertEqual(broken(*start, seen(WORSE, passed, replace(released("merge", WORSE), merges="pull"))), [])
        self.assertEqual(broken(*start, seen(WORSE, passed, released("push", WORSE))), [3])


class DayTests(unittest.TestCase):
    def test_earlier_day_must_ask_and_a_later_one_must_not(self) -> None:
        tenth = replace(released("tenth", BETTER), day="2026-03-10")
        equal = replace(BETTER, training=3)
        for day, if_released, if_asking in ("2026-03-09", [3], []), ("2026-03-11", [], [4]):
            self.assertEqual(broken(seen(BETTER, tenth), seen(equal, tenth, replace(released("next", equal), day=day))), if_released)
            self.assertEqual(broken(seen(BETTER, tenth), seen(BETTER, tenth, replace(asking("next", equal, "verdict"), day=day))), if_asking)

    def test_undated_release_keeps_the_day(self) -> None:
        second, third = replace(BETTER, training=3), replace(BETTER, training=4)
        tenth, undated = replace(released("tenth", BETTER), day="2026-03-10"), released("undated", second)
        ninth = replace(asking("ninth", third, "verdict"), day="2026-03-09")
        self.assertEqual(broken(seen(BETTER, tenth), seen(second, tenth, undated), seen(second, tenth, undated, ninth)), [])


class DrawingTests(unittest.TestCase):
    def test_seed_gives_one_sequence(self) -> None:
        pipeline, actions = draw_history(7, 20)
        self.assertEqual(draw_history(7, 5), (pipeline, actions[:5]))
        self.assertNotEqual(draw_history(8, 20)[1], actions)
