"""A run, with its logs, metrics, gate and outputs."""

from __future__ import annotations

import json
import math
import os
from collections.abc import Generator, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypedDict, Union

from ._command import Command, Document, options
from ._errors import RunFailed, RunyardError, error_class, warn

#: Values by name, or one or more texts of the form `NAME` or `NAME=VALUE`.
Tags = Union[Mapping[str, object], Iterable[str]]  # noqa: UP007 (evaluated, and Python 3.9 lacks `|`)


def label_options(title: str | None, tags: Tags) -> list[str]:
    """Returns the flags that set a run's title and tags."""
    if isinstance(tags, Mapping):
        if any("=" in name for name in tags):
            raise ValueError("a tag's name contains `=`; write tags={NAME: VALUE}")
        tags = [name if value is None else f"{name}={value}" for name, value in tags.items()]
    return options(title=title, tag=tags if isinstance(tags, str) else list(tags))


class MetricPoint(TypedDict):
    """One value of a metric. `label` has the values of a matrix task or a trial, and `at_ms` is Unix time in milliseconds."""

    task: str
    label: str
    metric: str
    step: int
    at_ms: int
    value: float
    source: str  # The directory or run that logged it, if the task has several curves of the metric.


@dataclass(frozen=True)
class Gate:
    """A gate's decision. It is true only if the gate let the model pass."""

    passed: bool
    verdict: str
    decision: str
    reason: str
    #: The decision record, with each check's estimate and interval; empty while the gate is undecided.
    record: Document = field(repr=False)
    #: The document of `runyard gate show`.
    data: Document = field(repr=False)

    def __bool__(self) -> bool:
        return self.passed


class Run:
    """A run. Its properties are as of the last `wait`, `refresh` or listing."""

    def __init__(self, command: Command, name: str, data: Document | None = None) -> None:
        self.name = name
        self._command = command
        self._data = data

    def __repr__(self) -> str:
        return f"<Run {self.name}>"

    @property
    def data(self) -> Document:
        """The run's JSON document. That of a listed run has no tasks until `refresh`."""
        if self._data is None:
            self._data = self._command.json("describe", "--", self.name)
        return self._data

    @property
    def state(self) -> str:
        """`queued`, `running`, `succeeded`, `failed`, `error` or `cancelled`."""
        return str(self.data["state"])

    @property
    def title(self) -> str:
        """The title; empty if the run has none."""
        return str(self.data["title"])

    @property
    def tags(self) -> dict[str, str]:
        """The tags by name. A value may be empty."""
        return dict(self.data["tags"])

    @property
    def params(self) -> dict[str, str]:
        """The parameters as text, as the stages received them: `"0.01"`, `"false"`."""
        return dict(self.data["params"])

    @property
    def last_metrics(self) -> dict[str, float]:
        """The last value of each metric. If several tasks report a name, each has its own, as in `train:loss`."""
        if "metrics" not in self.data:
            self.data["metrics"] = self._command.json("compare", "--points=2", "--", self.name)["items"][0]["summary"]["metrics"]
        return {name: float(value) for name, value in self.data["metrics"].items()}

    def refresh(self) -> Run:
        """Reads the run's present state."""
        self._data = self._command.json("describe", "--", self.name)
        return self

    def wait(self, timeout: float | None = None, *, check: bool = True) -> Run:
        """Waits until the run has ended. Raises `RunFailed` if it did not succeed, unless `check` is false.

        After `timeout` seconds it raises `StillPending`. Neither that nor Ctrl-C cancels the run.
        """
        if timeout is not None and not 0 < timeout < math.inf:
            raise ValueError("timeout must be a positive number of seconds, or None; `refresh().state` does not wait")

        duration = None if timeout is None else f"{math.ceil(timeout * 1000)}ms"
        code, run = self._command.outcome("watch", *options(timeout=duration), "--", self.name)
        self._data = run
        tasks = [task for stage in run["stages"] for task in stage["tasks"]]
        warn(*run["alias_warnings"], *(f"{task['key']}: {task['warning']}" for task in tasks if task["warning"]))
        if code == 0 and run["outcome"]:
            warn(f"{self.name} succeeded, but its release was {run['outcome']}")

        if code != 0 and check:
            remedy = f"`runyard gate show {self.name}` has the figures" if code in (7, 9) else "`run.logs()` has the stages' output"
            raise error_class(code, RunFailed)(self._ending(), self._explanation(), remedy, code)
        return self

    def logs(self, stage: str | None = None, *, tail: int | None = None) -> str:
        """Returns the output so far of the run, or of a stage or task, as `runyard logs` prints it."""
        if tail == 0:
            # To the command, 0 means no limit.
            return ""
        return "".join(self._command.lines("logs", "--no-follow", *options(tail=tail), "--", self._target(stage)))

    def follow(self, stage: str | None = None) -> Generator[str, None, None]:
        """Yields the lines of the log as they are written, and then raises as `wait` does. With `stage`, it only yields."""
        for line in self._command.lines("logs", "--follow", "--", self._target(stage)):
            yield line.removesuffix("\n")
        if stage is None:
            self.wait()

    def metrics(self, *names: str, stage: str | None = None) -> list[MetricPoint]:
        """Returns the points of all metrics, or of the named ones, as rows for `pandas.DataFrame`. Warns if any are missing."""
        found = self._command.json("metrics", "--points=1000000", "--", self._target(stage), *names)
        warn(*found["notes"])
        return [
            # JSON has NaN and the infinities as strings.
            MetricPoint(
                task=series["task"],
                label=series["label"],
                metric=series["name"],
                step=point["step"],
                at_ms=point["at_ms"],
                value=float(point["value"]),
                source=series.get("source", ""),
            )
            for series in found["series"]
            for point in series["points"]
        ]

    def gate(self, stage: str | None = None, *, check: bool = True) -> Gate:
        """Returns the gate's decision without waiting for it. Raises if the gate has not passed, unless `check` is false."""
        code, gate = self._command.outcome("gate", "show", "--", self._target(stage))
        if code != 0 and check:
            # A gate that was waiting when its run ended will never decide.
            if gate["decision"] in ("", "waiting") and self.refresh().state == "cancelled":
                self.wait()
            message = f"{gate['task']} has not passed: {gate['decision'] or 'it has not decided'}"
            remedy = "`run.wait()` waits for the decision, and `run.gate(check=False)` returns it as it is"
            raise error_class(code, RunFailed)(message, list(filter(None, [gate["reason"]])), remedy, code)
        return Gate(code == 0, gate["verdict"], gate["decision"], gate["reason"], json.loads(gate["record_json"] or "{}"), gate)

    def download(
        self, *outputs: str, stage: str | None = None, into: str | os.PathLike[str] | None = None, force: bool = False
    ) -> dict[str, Path]:
        """Downloads all outputs, or the named ones, and returns their directories by `STAGE/OUTPUT`.

        `into` defaults to `artifacts/RUN`. Warns if the run has not succeeded, because outputs may then be missing.
        """
        state = self.state if self.state == "succeeded" else self.refresh().state
        flags = options(into=None if into is None else os.path.abspath(into), force=bool(force))
        items = self._command.json("artifacts", "get", *flags, "--", self._target(stage), *outputs)["items"]
        if state != "succeeded":
            warn(f"{self.name} is in state {state}, so these are only the outputs of the tasks that have succeeded")

        directory = Path(self._command.directory or "")
        return {f"{item['task'].partition('/')[2]}/{item['name']}": directory / item["path"] for item in items}

    def label(self, title: str | None = None, *, tags: Tags = (), remove_tags: Iterable[str] = ()) -> None:
        """Changes the title, and sets or removes tags. Other tags stay."""
        removed = options(remove_tag=remove_tags if isinstance(remove_tags, str) else list(remove_tags))
        self._command.json("label", *label_options(title, tags), *removed, "--", self.name)
        self._data = None

    def cancel(self, reason: str | None = None) -> None:
        """Asks the cluster to cancel the run."""
        self._command.json("cancel", *options(reason=reason), "--", self.name)
        self._data = None

    def _target(self, stage: str | None) -> str:
        return self.name if stage is None else f"{self.name}/{stage}"

    def _ending(self) -> str:
        """Says how the run has ended. The state and the stored reason of a rejected run would read like a crash."""
        outcome, reason = self.data["outcome"], self.data.get("reason_label") or self.data["reason"]
        ending = f"was {outcome}" if outcome else f"ended in state {self.state}"
        return f"{self.name} {ending}" + (f": {reason}" if reason else "")

    def _explanation(self) -> list[str]:
        """Returns the text of `runyard why`, whose own failure must not hide that of the run."""
        try:
            return list(filter(None, ["".join(self._command.lines("why", "--", self.name)).strip()]))
        except RunyardError:
            return []
