"""Prints how a game ended, and a failure as a shell script that replays it."""

from __future__ import annotations

import shlex
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from .oracle import GUARANTEES, Breach
from .pipelines import Pipeline
from .shell import PRELUDE


@dataclass(frozen=True)
class Outcome:
    name: str
    pipeline: Pipeline
    steps: list[str]  # What each step did, starting with step 0.
    commands: list[list[str]]  # The shell lines of each step.
    breaches: list[Breach]
    checks: Counter[int]
    undecided: str | None  # Why the history stopped in its last step.
    is_refused: bool  # Runyard would not run the file with the slip.
    seconds: float
    cpu_seconds: float


def summarize(outcome: Outcome) -> str:
    verdict = "BREACH" if outcome.breaches else "could not decide" if outcome.undecided else "refused" if outcome.is_refused else "ok"
    checks = " ".join(f"{guarantee}:{outcome.checks[guarantee]}" for guarantee in GUARANTEES)
    lines = [f"{outcome.name}: {verdict} ({len(outcome.steps) - 1} actions, {outcome.seconds:.0f} s, {outcome.cpu_seconds:.0f} s of CPU, checks by guarantee {checks})"]

    for breach in outcome.breaches:
        lines.append(f"  step {breach.step} [{outcome.steps[breach.step]}] breaks guarantee {breach.guarantee}: {breach.message}")
    if outcome.undecided:
        lines.append(f"  step {len(outcome.steps) - 1} [{outcome.steps[-1]}] could not decide: {outcome.undecided}")
    return "\n".join(lines)


def replay_script(outcome: Outcome, binary: Path) -> str:
    """Returns the commands up to the last step that failed. Comments say what the checker saw."""
    last_step = len(outcome.steps) - 1 if outcome.undecided else outcome.breaches[-1].step
    broken = sorted({breach.guarantee for breach in outcome.breaches})
    header = [*summarize(outcome).splitlines(), *(f"Guarantee {number}: {GUARANTEES[number]}." for number in broken), str(outcome.pipeline)]

    lines = [
        "#!/usr/bin/env bash",
        *(f"# {line}" for line in header),
        "# Usage: bash THIS_FILE [BINARY]",
        f"[ $# -gt 0 ] || set -- {shlex.quote(str(binary))}",
        PRELUDE.read_text(),
        """trap 'kill $(jobs -p); wait; rm -rf "$top" "$outside"' EXIT""",
        'cd "$top/repo" || exit',
    ]
    for step in range(last_step + 1):
        lines += ["", f"echo {shlex.quote(f'=== step {step}: {outcome.steps[step]}')}", *outcome.commands[step]]
    return "\n".join(lines) + "\n"
