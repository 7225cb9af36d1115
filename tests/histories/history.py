"""What the team did and saw. The driver writes these records, and the oracle reads nothing else."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from .toy import Project

# `full` is a push to main, or a plain `runyard run` there. The last two are hotfixes.
RunKind = Literal["full", "pull request", "reuse", "only"]

# What a run needs from a person: `gate approve`, the same with `--override-reason`, or `approve`.
Question = Literal["verdict", "override", "approval"]


@dataclass(frozen=True)
class Live:
    """The response of the gateway, or of the published place. The correct answer is always 0."""

    weights: str
    answers: str
    answers_without_server: str

    @property
    def strengths(self) -> tuple[int, int]:
        return self.answers.count("0"), self.answers_without_server.count("0")


@dataclass(frozen=True)
class Run:
    name: str
    kind: RunKind
    project: Project
    base: Project | None = None  # What a pull request is merged into.
    merges: str | None = None  # The run of the pull request that this push merges.
    has_ended: bool = False
    has_deployed: bool = False
    question: Question | None = None
    explanation: str = ""
    day: str | None = None  # What `--days` has set.


@dataclass(frozen=True)
class Decision:
    run: str
    question: Question
    is_yes: bool = True


@dataclass(frozen=True)
class Evaluation:
    """A test that some weights took, as the scorer itself recorded it."""

    weights: str
    examples: str
    scoring: str


@dataclass(frozen=True)
class Observation:
    """The state once everything has ended or waits, and what the team did since the last observation."""

    step: int
    live: Live
    champion: str | None  # The weights that `churn@champion` downloads.
    runs: tuple[Run, ...] = ()
    evaluations: frozenset[Evaluation] = frozenset()
    is_pinned: bool = False
    scorer_is_down: bool = False
    decision: Decision | None = None
    rolled_back: bool = False
    retried: str | None = None
    nightly_weights: str | None = None
