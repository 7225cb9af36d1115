"""Asks a binary what it knows, so that the checker can also play older releases."""

from __future__ import annotations

import subprocess
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Abilities:
    has_days_and_anchors: bool = True  # `--days` came in the same release as an anchor without a model.
    has_init: bool = True  # `init` writes an evaluation with `examples:`, and takes `--id`.
    has_from_run: bool = True
    has_tiers: bool = True
    judges_experiments: bool = True  # `experiments:` and `--release`
    has_safe_defaults: bool = True  # The keys that keep the guarantees may be left out.


def ask_abilities(binary: Path) -> Abilities:
    def output(*arguments: str) -> str:
        return subprocess.run([str(binary), *arguments], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False).stdout

    schema = output("schema")
    return Abilities(
        has_days_and_anchors="--days" in output("run", "--help"),
        has_init="--id" in output("init", "--help"),
        has_from_run='"from-run":' in schema,
        has_tiers='"tier":' in schema,
        judges_experiments='"experiments":' in schema,
        has_safe_defaults="--override-reason" in output("approve", "--help"),
    )
