"""A temporary cluster on this machine, whose agent `gpus` offers the machine's GPUs."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

Document = dict[str, Any]
T = TypeVar("T")

NODE = "gpus"
# The other variables of Runyard could select another cluster.
KEPT_VARIABLES = ("RUNYARD_NVML_LIB", "RUNYARD_CUDA_LIB", "RUNYARD_FAKE_DRIVER", "RUNYARD_CONTAINER_ENGINE", "RUNYARD_ENVIRONMENTS")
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
    def __init__(self, binary: str, directory: Path, is_simulated: bool, timeout: float) -> None:
        self.binary, self.directory, self.is_simulated, self.timeout = binary, directory, is_simulated, timeout
        self.work = directory / "stages"
        self.agent_environment = {
            name: value for name, value in os.environ.items() if not name.startswith("RUNYARD_") or name in KEPT_VARIABLES
        }
        # `runyard dev` saves a context, which must not replace the user's.
        self.environment = {**self.agent_environment, "XDG_CONFIG_HOME": str(directory / "config"), "XDG_CACHE_HOME": str(directory / "cache")}
        self.gateway = ""
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, stack: ExitStack, simulated_gpus: int | None) -> None:
        """Starts the coordinator and the agents, which `stack` stops."""
        shutil.copytree(Path(__file__).parent / "stages", self.work, ignore=shutil.ignore_patterns("__pycache__"))
        self.spawn(stack, self.environment, "dev", "--json", "--agents=1", "--gpus=0", "--port=0", "--gateway-port=0")
        dev = self.wait_for("the coordinator to start", self.dev_document)
        self.gateway = dev["gateway"]

        join = f"{self.json('token', 'create', 'agent')['token']}@{dev['address']}"
        flags = [f"--dir={self.directory / 'agent'}", f"--node={NODE}", f"--label=role={NODE}", "--supervise", "--grace=5"]
        flags += [] if simulated_gpus is None else [f"--simulate-gpus={simulated_gpus}"]
        self.spawn(stack, {**self.agent_environment, "RUNYARD_JOIN": join}, "agent", *flags)
        self.wait_for("the agent to join", lambda: any(node["name"] == NODE and node["liveness"] == "ready" for node in self.nodes()))

    def spawn(self, stack: ExitStack, environment: dict[str, str], verb: str, *flags: str) -> None:
        with (self.directory / f"{verb}.out").open("w") as out, (self.directory / f"{verb}.log").open("w") as log:
            # In a session of its own, Ctrl-C does not reach the process, so it is stopped in order.
            process = subprocess.Popen(
                [self.binary, verb, *flags], cwd=self.work, env=environment, stdin=subprocess.DEVNULL, stdout=out, stderr=log, start_new_session=True
            )
        self.processes.append(process)
        stack.callback(process.wait)
        stack.callback(process.terminate)

    def dev_document(self) -> Document | None:
        try:
            return dict(json.loads((self.directory / "dev.out").read_text()))
        except ValueError:
            return None

    def text(self, *arguments: str) -> str:
        done = subprocess.run(
            [self.binary, "--quiet", *arguments], cwd=self.work, env=self.environment, stdin=subprocess.DEVNULL, capture_output=True, check=False
        )
        if done.returncode != 0:
            raise Failed(f"`runyard {' '.join(arguments)}` failed: {done.stderr.decode(errors='replace').strip()}")
        return done.stdout.decode(errors="replace")

    def json(self, *arguments: str) -> Document:
        return dict(json.loads(self.text("--output=json", *arguments)))

    def nodes(self) -> list[Document]:
        return list(self.json("nodes", "ls")["items"])

    def node(self) -> Document:
        return self.json("nodes", "get", NODE)

    def wait_for(self, what: str, probe: Callable[[], T | None], timeout: float | None = None) -> T:
        """Returns the first true value of `probe`."""
        timeout = timeout or self.timeout
        deadline = time.monotonic() + timeout
        while not (value := probe()):
            if any(process.poll() is not None for process in self.processes):
                logs = [line for log in self.directory.glob("*.log") for line in log.read_text(errors="replace").splitlines()[-4:]]
                raise Failed("the coordinator or the agent has exited:\n" + "\n".join(logs))
            if time.monotonic() > deadline:
                raise TimeoutError(f"waited {timeout:.0f} s for {what}")
            time.sleep(0.5)
        return value

    @contextmanager
    def stage(self, name: str, gpus: int, **keys: object) -> Iterator[str]:
        """Submits a pipeline of one stage, and yields the run's name. The run is cancelled afterwards, to free its GPUs."""
        resources = {"cpu": 0.25, "labels": {"role": NODE}, **({"gpu": gpus} if gpus else {})}
        defaults = {} if "deploy" in keys else {"cache": False, "retry": 0}
        stage = {"resources": resources, "env": {"SIMULATED": str(self.is_simulated).lower()}, **defaults, **keys}
        # JSON is also YAML.
        (self.work / "runyard.yaml").write_text(json.dumps({"version": 3, "name": name, "stages": {name: stage}}, indent=2))
        run = self.json("run", "--detach")["run"]
        try:
            yield run
        finally:
            with suppress(Failed):
                self.json("cancel", run)

    def has_ended(self, run: str) -> bool:
        """Returns whether the run has succeeded. Raises if it has ended in any other way."""
        document = self.json("describe", run)
        if not document["ended_ms"] or document["state"] == "succeeded":
            return bool(document["ended_ms"])

        stage = document["stages"][0]
        has_started = any(attempt["started_ms"] for task in stage["tasks"] for attempt in task["attempts"])
        if not has_started and any(words in stage["reason"] for words in DOWNLOAD_ERRORS):
            raise NotChecked(stage["reason"])
        raise Failed(self.why(run))

    def finish(self, run: str, timeout: float | None = None) -> None:
        """Waits until the run has succeeded."""
        try:
            self.wait_for(f"{run} to end", lambda: self.has_ended(run), timeout)
        except TimeoutError as error:
            stage = self.json("describe", run)["stages"][0]
            has_started = stage["kind"] == "deploy" or any(task["state"] == "running" for task in stage["tasks"])
            if has_started:
                raise Failed(f"{error}\n{self.why(run)}") from None
            raise NotChecked(f"{error}, but it has not started; raise --timeout if it was downloading\n{self.why(run)}") from None

    def why(self, run: str) -> str:
        return self.text("--output=table", "why", run).strip()

    def reports(self, run: str, *flags: str) -> Document:
        """Returns all that the run's stage has passed to `gpu.report`."""
        lines = self.text("--output=table", "logs", "--no-follow", *flags, run).splitlines()
        return {name: value for line in lines if "REPORT {" in line for name, value in json.loads(line.partition("REPORT ")[2]).items()}

    def run(self, name: str, gpus: int, **keys: object) -> Document:
        """Runs one stage to its end, and returns its reports."""
        with self.stage(name, gpus, **keys) as run:
            self.finish(run)
            return self.reports(run)
