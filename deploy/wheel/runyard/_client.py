"""Submits and finds runs."""

from __future__ import annotations

import enum
import numbers
import os
from collections.abc import Mapping, Sequence
from typing import Any

from ._command import Command, Document, options
from ._errors import NotFound, warn
from ._registry import Datasets, Models
from ._run import Run, Tags, label_options


class Client:
    """A project on a cluster. What is not given comes from the variables and files that the command reads."""

    def __init__(self, *, project: str | None = None, context: str | None = None) -> None:
        self._command = Command(options(project=project, context=context))
        self.datasets = Datasets(self._command)
        self.models = Models(self._command)

    def run(
        self,
        file: str | os.PathLike[str] = "runyard.yaml",
        *,
        params: Mapping[str, object] | None = None,
        stage: str | Sequence[str] | None = None,
        no_cache: bool = False,
        no_promote: bool = False,
        release: bool = False,
        resume_from: str | None = None,
        from_stage: str | Sequence[str] | None = None,
        reuse: str | None = None,
        title: str | None = None,
        tags: Tags = (),
        include: str | Sequence[str] = (),
    ) -> Run:
        """Submits a pipeline with its code, and returns without waiting. The options are those of `runyard run`."""
        assignments = [_assignment(name, value) for name, value in (params or {}).items()]
        flags = options(file=file, param=assignments, stage=stage, no_cache=bool(no_cache), no_promote=bool(no_promote))
        flags += options(release=bool(release), reuse=reuse, include=include, **{"from": from_stage})
        flags += label_options(title, tags)
        command = self._command.pinned()
        submitted = command.json("run", "--detach", *flags, *options(resume_from=resume_from))
        warn(*submitted["notes"])
        return Run(command, submitted["run"])

    def get_run(self, name: str) -> Run:
        """Returns the run with this name or UID, or the latest one for `@last`."""
        command = self._command.pinned()
        document = command.json("describe", "--", name)
        if "stages" not in document or "/" in name:
            raise NotFound(f"`{name}` is not a run", help="`runyard.runs()` lists the runs", code=5)
        return Run(command, document["name"], document)

    def runs(self, where: str | None = None, *, sort: str | None = None, limit: int | None = None) -> list[Run]:
        """Returns all runs that match, newest first. `where` and `sort` are those of `runyard ps`."""
        if limit == 0:
            # To the command, 0 means no limit.
            return []

        command = self._command.pinned()
        found = command.json("ps", "--all", *options(where=where, sort=sort or "-created", limit=limit))
        return [Run(command, item["name"], item) for item in found["items"]]

    def call(self, *arguments: str) -> Document:
        """Runs any other command, such as `call("deploy", "get", "churn")`, and returns its JSON document."""
        return self._command.json(*arguments)


def _assignment(name: str, value: Any) -> str:
    """Returns `NAME=VALUE` as `--param` reads it. The command checks the value against the declared type."""
    if "=" in name:
        raise ValueError(f"parameter name {name!r} contains `=`; write params={{NAME: VALUE}}")

    if isinstance(value, enum.Enum):
        value = value.value
    # NumPy's numbers print their shortest form themselves; `item()` would turn float32's 0.1 into 0.10000000149.
    if not isinstance(value, numbers.Real) and getattr(value, "ndim", None) == 0:
        value = value.item()
    if isinstance(value, os.PathLike):
        value = os.fspath(value)

    if isinstance(value, bool):
        return f"{name}={'true' if value else 'false'}"
    if isinstance(value, (str, numbers.Real)):
        return f"{name}={value!s}"
    remedy = "leave it out to use its default" if value is None else "pass it as text, for example with json.dumps()"
    raise TypeError(f"parameter `{name}` must be a str, int, float or bool, not {type(value).__name__}; {remedy}")
