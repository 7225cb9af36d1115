"""Runs stages on one node of a cluster, without taking anything from its other work."""

from __future__ import annotations

import json
import os
import secrets
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

Document = dict[str, Any]
T = TypeVar("T")

PIPELINE = "hardware-check"
# The variables that could select another cluster than the one to check.
CONNECTION_VARIABLES = ("RUNYARD_ADDRESS", "RUNYARD_CONTEXT", "RUNYARD_TOKEN", "RUNYARD_CA", "RUNYARD_PROJECT")
# How many of a failed stage's last lines are reported.
LOG_LINES = 5
# The variables that name the driver's libraries, each with how the name of NVIDIA's own file begins.
DRIVER_LIBRARIES = {"RUNYARD_NVML_LIB": "libnvidia-ml.so", "RUNYARD_CUDA_LIB": "libcuda.so"}
# The reasons of a stage whose image or packages could not be downloaded, which says nothing about the GPUs.
DOWNLOAD_ERRORS = ("failed to get image", "denied access to image", "not found in", "disk space", "cannot build the Python environment")


class Failed(Exception):
    """A check found a fault."""


class NotChecked(Exception):
    """A check could not run."""


def fake_driver_variables() -> list[str]:
    """Returns the variables that give the agent something other than NVIDIA's driver."""
    names = ["RUNYARD_FAKE_DRIVER"] if os.environ.get("RUNYARD_FAKE_DRIVER") else []
    for name, file_name in DRIVER_LIBRARIES.items():
        if (path := os.environ.get(name)) and not Path(path).resolve().name.startswith(file_name):
            names.append(name)
    return names


class Cluster:
    def __init__(self, binary: str, directory: Path, timeout: float) -> None:
        self.binary, self.directory, self.timeout = binary, directory, timeout
        self.work = directory / PIPELINE
        shutil.copytree(Path(__file__).parent / "stages", self.work, ignore=shutil.ignore_patterns("__pycache__"))
        self.environment = {name: value for name, value in os.environ.items() if name not in CONNECTION_VARIABLES}
        #: The flags that select the cluster and the project.
        self.flags: list[str] = []
        #: The cluster's nodes at the start, and the one to check.
        self.known_nodes: list[Document] = []
        self.node_name = ""
        #: The labels that select the node.
        self.labels: dict[str, str] = {}
        self.is_simulated = False
        #: The name of whatever else the checks create, so that nothing of that name exists.
        self.unique_name = f"{PIPELINE}-{secrets.token_hex(4)}"
        #: The runs that have been submitted.
        self.runs: list[str] = []
        #: The libraries that stages have reported, with their versions.
        self.versions: dict[str, str] = {}

    def call(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [self.binary, "--quiet", *self.flags, *arguments]
        return subprocess.run(command, cwd=self.work, env=self.environment, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False)

    def text(self, *arguments: str) -> str:
        done = self.call(*arguments)
        if done.returncode != 0:
            raise Failed(f"`runyard {' '.join(arguments)}` failed: {done.stderr.strip()}")
        return done.stdout

    def clean_up(self, *arguments: str) -> None:
        """Runs a command whose failure must not hide the results."""
        try:
            self.text(*arguments)
        except Failed as error:
            print(f"warning: {error}", file=sys.stderr)

    def json(self, *arguments: str) -> Document:
        return dict(json.loads(self.text("--output=json", *arguments)))

    def nodes(self) -> list[Document]:
        return list(self.json("nodes", "ls")["items"])

    def node(self) -> Document:
        return self.json("nodes", "get", self.node_name)

    def wait_for(self, what: str, probe: Callable[[], T | None], timeout: float | None = None) -> T:
        """Returns the first true value of `probe`."""
        timeout = timeout or self.timeout
        deadline = time.monotonic() + timeout
        while not (value := probe()):
            if time.monotonic() > deadline:
                raise TimeoutError(f"waited {timeout:.0f} s for {what}")
            time.sleep(0.5)
        return value

    @contextmanager
    def submit(self, *arguments: str) -> Iterator[str]:
        """Yields the name of a new run. Afterwards, cancels it and waits until its GPUs are free."""
        run = self.json("run", "--detach", *arguments)["run"]
        self.runs.append(run)
        try:
            yield run
        finally:
            with suppress(Failed):
                self.json("cancel", run)
            with suppress(Failed, TimeoutError):
                self.wait_for("the run to stop", lambda: all(attempt["released"] for attempt in self.attempts(run)))

    @contextmanager
    def stage(self, name: str, gpus: int, **keys: object) -> Iterator[str]:
        """Submits a pipeline of one stage for the node, and yields the run's name."""
        resources = {"cpu": 0.25, "labels": self.labels, **({"gpu": gpus} if gpus else {})}
        variables = {"SIMULATED": str(self.is_simulated).lower(), "BATCH_TIMEOUT": str(self.timeout / 6)}
        variables.update({name: value for name, value in os.environ.items() if name.startswith("NCCL_")})
        stage = {"resources": resources, "tolerations": self.node()["taints"], "env": variables}
        if "deploy" not in keys:
            # Low work preempts nothing, and gives way. The timeout frees the GPUs if this script is killed.
            stage.update(cache=False, retry=0, priority="low", timeout=f"{5 * self.timeout:.0f}s")
        # JSON is also YAML.
        (self.work / "runyard.yaml").write_text(json.dumps({"version": 3, "name": PIPELINE, "stages": {name: {**stage, **keys}}}, indent=2))
        with self.submit() as run:
            yield run

    def attempts(self, run: str) -> list[Document]:
        return [attempt for task in self.json("describe", run)["stages"][0]["tasks"] for attempt in task["attempts"]]

    def has_ended(self, run: str) -> bool:
        """Returns whether the run has succeeded. Raises if it has ended in any other way."""
        document = self.json("describe", run)
        if not document["ended_ms"] or document["state"] == "succeeded":
            return bool(document["ended_ms"])

        stage = document["stages"][0]
        has_started = any(attempt["started_ms"] for attempt in self.attempts(run))
        if not has_started and any(words in stage["reason"] for words in DOWNLOAD_ERRORS):
            raise NotChecked(stage["reason"])
        raise Failed(self.explain(run, stage, stage["reason"]))

    def wait_for_run(self, run: str, what: str, probe: Callable[[], T | None], timeout: float | None = None) -> T:
        """Waits like `wait_for`. A run that has not started by then says nothing about the host."""
        try:
            return self.wait_for(f"{run} to {what}", probe, timeout)
        except TimeoutError as error:
            stage = self.json("describe", run)["stages"][0]
            why = self.text("--output=table", "why", run).strip()
            if stage["kind"] == "deploy" or any(task["state"] == "running" for task in stage["tasks"]):
                raise Failed(self.explain(run, stage, f"{error}\n{why}")) from None
            raise NotChecked(f"{error}, but it has not started; raise --timeout if it was downloading\n{why}") from None

    def finish(self, run: str, timeout: float | None = None) -> Document:
        """Waits until the run has succeeded, and returns its reports."""
        self.wait_for_run(run, "end", lambda: self.has_ended(run), timeout)
        return self.reports(run)

    def first_report(self, run: str) -> Document:
        """Waits for the report of a stage that does not end by itself."""
        return self.wait_for_run(run, "start", lambda: None if self.has_ended(run) else self.reports(run))

    def explain(self, run: str, stage: Document, reason: str) -> str:
        """Returns `reason` and the end of the run's log."""
        # The versions matter most after a failure.
        self.reports(run)
        lines = [line for line in self.log(run) if line.strip() and "REPORT {" not in line]
        return "\n".join([f"{run}/{stage['name']}: {reason}", *lines[-LOG_LINES:]])

    def log(self, run: str, *flags: str) -> list[str]:
        # A stage that has not started has no log.
        return self.call("--output=table", "logs", "--no-follow", *flags, run).stdout.splitlines()

    def reports(self, run: str, *flags: str) -> Document:
        """Returns all that the run's stage has passed to `gpu.report`, and records the versions in it."""
        merged: Document = {}
        for line in self.log(run, *flags):
            if "REPORT {" in line:
                merged.update(json.loads(line.partition("REPORT ")[2]))
                self.versions.update(merged.pop("versions", {}))
        return merged

    def run(self, name: str, gpus: int, may_download: bool = False, **keys: object) -> Document:
        """Runs one stage to its end, and returns its reports."""
        with self.stage(name, gpus, **keys) as run:
            # PyTorch is a download of some gigabytes.
            return self.finish(run, self.timeout * (3 if may_download else 1))
