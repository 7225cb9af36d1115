"""What the team did and saw. The driver writes these records, and the oracle reads nothing else."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from .toy import Project

# `full` is a push to main, or a `runyard run` that is meant to release. `reuse` and `only` are hotfixes. A `trial` is not
# meant for production: it selects only staging, or it is an experiment under `experiments: judge`.
RunKind = Literal["full", "pull request", "reuse", "only", "trial"]

# What a run needs from a person: `approve` at a gate, the same with `--override-reason`, `approve` at a stage, or `deploy promote`.
QuestionKind = Literal["verdict", "override", "approval", "canary"]


@dataclass(frozen=True)
class Live:
    """The response of the gateway, or of the published place. The correct answer is always 0."""

    weights: str
    answers: str
    answers_without_server: str
    code: str = ""  # Differs after each edit of the server or its features.

    @property
    def strengths(self) -> tuple[int, int]:
        return self.answers.count("0"), self.answers_without_server.count("0")

    @property
    def safety(self) -> int:
        return int(self.weights.split()[3])


@dataclass(frozen=True)
class Revision:
    number: int
    run: str
    live: Live


@dataclass(frozen=True)
class Question:
    """What a person is shown. The sets hold names of deployments."""

    kind: QuestionKind
    deployment: str = ""  # The one whose stage asks.
    is_routine: bool = False  # Only `approval:` or a canary's step asks.
    doubts: frozenset[str] = frozenset()  # The model may be worse than what these serve.
    doubts_safety: bool = False  # The model did not pass the second gate.
    pins: frozenset[str] = frozenset()
    says_stopped: bool = False  # The weights were rolled back, or their canary was cancelled.
    says_older: bool = False


@dataclass(frozen=True)
class Run:
    name: str
    kind: RunKind
    project: Project
    borrowed_weights: str | None = None  # What a hotfix takes instead of training.
    base: Project | None = None  # What a pull request is merged into.
    merges: str | None = None  # The run of the pull request that this push merges.
    day: str | None = None  # What `--days` has set.
    is_by_hand: bool = False
    has_ended: bool = False
    has_bad_verdict: bool = False  # The gate has judged, and its checks did not pass.
    is_past_gate: bool = False
    is_experiment: bool = False  # Runyard says so, and only judges it.
    deployed: frozenset[str] = frozenset()  # The deployments whose stages have succeeded.
    question: Question | None = None
    explanation: str = field(default="", compare=False)

    @property
    def weights(self) -> str:
        return self.borrowed_weights or self.project.weights


@dataclass(frozen=True)
class Decision:
    """The reply to the question that the run had in the last observation."""

    run: str
    is_yes: bool = True


@dataclass(frozen=True)
class Rollback:
    """A rollback that Runyard accepted from a person, or made by itself."""

    deployment: str
    to: int | None = None
    can_start: bool = True  # The team has not kept its target from starting.


@dataclass(frozen=True)
class Move:
    """What the team did since the last observation, apart from starting a run."""

    decision: Decision | None = None
    rollback: Rollback | None = None
    alias_moved_to: str | None = None  # The earlier weights that a person has made the champion.
    pinned: str | None = None
    unpinned: frozenset[str] = frozenset()
    cancelled: str | None = None
    retried: str | None = None
    nightly_weights: str | None = None


@dataclass(frozen=True)
class Evaluation:
    """A test that some weights took, as the scorer itself recorded it."""

    weights: str
    examples: str
    scoring: str


@dataclass(frozen=True)
class Observation:
    """The state once everything has ended or waits."""

    step: int
    serving: dict[str, Revision]  # By deployment, like the canaries.
    champion: str | None  # The weights that `churn@champion` downloads.
    runs: tuple[Run, ...] = ()
    evaluations: frozenset[Evaluation] = frozenset()
    canaries: dict[str, Revision] = field(default_factory=dict)
    pins: frozenset[str] = frozenset()  # Those that Runyard lists.
    scorer_is_down: bool = False
    move: Move = Move()
    dependent_weights: str | None = None  # What the dependent deployment has as its input, if there is one.

    def run(self, name: str) -> Run:
        """Returns a stand-in for a revision that no run has made."""
        return next((run for run in self.runs if run.name == name), Run("no run", "only", Project(), borrowed_weights="unknown"))
