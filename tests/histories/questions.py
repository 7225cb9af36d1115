"""Reads what a question is about, from what Runyard shows the person who answers it.

The verdict and the pins are structured. An objection is a sentence, so it is recognized by its wording. The patterns
are all that the checker knows of that wording.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass

from .history import Question, QuestionKind

_STOPPED = "rolled back|cancelled|back from these weights"
_OLDER = "has the release of"
_NOT_ABOUT_QUALITY = f"{_STOPPED}|{_OLDER}|reuses the results|was made from|leaves out stage|has `approval:"


@dataclass(frozen=True)
class Prompt:
    kind: QuestionKind
    command: str  # Says yes. It is empty for a paused canary.
    deployment: str = ""  # The one whose stage asks.
    objections: tuple[str, ...] = ()
    report: str = ""  # The gate's text.
    has_bad_verdict: bool = False
    is_second_gate: bool = False


def read_question(prompt: Prompt, versions: dict[str, int], pins: Iterable[tuple[str, str]]) -> Question:
    """`versions` has the model version that each deployment serves, and `pins` each pin's target and message."""
    shown_pins = [(name, message) for name, message in pins if any(message in objection for objection in prompt.objections)]
    objections = [objection for objection in prompt.objections if not any(message in objection for _, message in shown_pins)]

    # A doubt that names no deployment is about the stage's own, or about the models in the gate's report.
    compared = {name for name, version in versions.items() if name == prompt.deployment or _names(prompt.report, f"churn@{version}")}
    doubts = set(compared) if prompt.has_bad_verdict else set()
    for objection in objections:
        if not re.search(_NOT_ABOUT_QUALITY, objection):
            # A gate joins its doubts about the champion and about other deployments.
            for clause in objection.split("; "):
                doubts |= {name for name in versions if _names(clause, name)} or compared

    return Question(
        prompt.kind,
        prompt.deployment,
        is_routine=bool(prompt.deployment) and not prompt.objections,
        doubts=frozenset() if prompt.is_second_gate else frozenset(doubts),
        doubts_safety=prompt.is_second_gate and prompt.has_bad_verdict,
        pins=frozenset(name for name, _ in shown_pins),
        says_stopped=any(re.search(_STOPPED, objection) for objection in objections),
        says_older=any(re.search(_OLDER, objection) for objection in objections),
    )


def _names(text: str, name: str) -> bool:
    return re.search(rf"(?<![\w@/-]){name}(?![\w@/-])", text) is not None
