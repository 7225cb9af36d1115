"""Starts a `runyard dev` cluster, and reads it through the CLI and the gateway."""

from __future__ import annotations

import http.client
import json
import re
import shutil
from dataclasses import dataclass
from typing import Any

from .history import Evaluation, Live, Question
from .shell import Shell, Undecided

Json = dict[str, Any]

_ENDED = ("succeeded", "failed", "cancelled", "skipped")
_ROLLING_OUT = ("starting", "canary")
_EXIT_NOT_FOUND = 5

# The commands that `why` offers. Other text never becomes a command.
_QUESTIONS: dict[Question, str] = {
    "verdict": r"runyard gate approve [\w/-]+ --reason",
    "approval": r"runyard approve [\w/-]+ --reason",
    "override": r"runyard gate approve [\w/-]+ --override-reason",
}
_HOTFIX = r"runyard run(?: --(?:from|only|reuse) [\w-]+)+"


@dataclass(frozen=True)
class RunStatus:
    state: str
    has_deployed: bool
    question: Question | None = None
    command: str = ""  # The command that says yes to the question.
    explanation: str = ""

    @property
    def has_ended(self) -> bool:
        return self.state in _ENDED


@dataclass(frozen=True)
class Snapshot:
    runs: dict[str, RunStatus]
    live: Live
    live_commit: str
    champion: str | None
    pins: list[str]


class Cluster:
    def __init__(self, shell: Shell, publishes: bool) -> None:
        self._shell = shell
        self._publishes = publishes
        self._ended_runs: dict[str, RunStatus] = {}

        shell.start("run_cluster")
        shell.run("wait_until cluster_is_up")
        self._gateway = shell.query("bash", "-c", "gateway").stdout.strip()

    def list_runs(self) -> dict[str, Json]:
        return {run["name"]: run for run in self._items("ps", "--all", "--limit", "1000")}

    def offered_hotfix(self, names: list[str]) -> str | None:
        """Returns the first `runyard run` command that `why` offers for one of the names."""
        matches = (re.search(_HOTFIX, self._why(name)) for name in names)
        return next((match.group() for match in matches if match), None)

    def evaluations(self) -> frozenset[Evaluation]:
        lines = (self._shell.outside / "evaluations").read_text().splitlines()
        return frozenset(Evaluation(*line.split(",")) for line in lines)

    def trainings(self) -> list[str]:
        """Returns the weights of each training that has really run."""
        return (self._shell.outside / "trainings").read_text().splitlines()

    def settle(self, held_run: str | None) -> Snapshot:
        """Waits until each run but `held_run` has ended or waits for a person, and no rollout goes on."""
        try:
            return self._shell.wait_for("the runs and rollouts to end", lambda: self._snapshot(held_run))
        except Undecided as error:
            busy = [name for name, run in self.list_runs().items() if run["state"] not in _ENDED]
            raise Undecided("; ".join([str(error), *(f"{name}: {self._why(name)}" for name in [*busy, *self._deployments()])])) from error

    def _snapshot(self, held_run: str | None) -> Snapshot | None:
        runs = self.list_runs()
        if any(_is_working(run) for name, run in runs.items() if name != held_run):
            return None
        statuses = {name: self._status(run) for name, run in runs.items()}
        if not all(status.has_ended or status.question or name == held_run for name, status in statuses.items()):
            return None

        deployments = self._deployments()
        if any(_is_rolling_out(deployment) for deployment in deployments.values()):
            return None
        if "churn" not in deployments:
            raise Undecided(f"the first run deployed nothing: {self._why('churn-1')}")
        serving = next((it for it in deployments["churn"]["revisions"] if it["number"] == deployments["churn"]["serving_revision"]), None)
        live = self._read_live(serving["number"]) if serving else None
        if serving is None or live is None:
            return None
        snapshot = Snapshot(statuses, live, serving["commit"], self._read_champion(), [pin["name"] for pin in self._items("pin")])

        # The reads take time, so they only belong together if nothing has moved meanwhile.
        is_stable = _progress(runs, deployments) == _progress(self.list_runs(), self._deployments())
        return snapshot if is_stable else None

    def _status(self, run: Json) -> RunStatus:
        name, state = run["name"], run["state"]
        is_pull_request = bool((run.get("trigger") or {}).get("pull_request"))
        has_deployed = not is_pull_request and any(stage["name"] == "serve" and stage["state"] == "succeeded" for stage in run["stages"])
        if state == "succeeded" and is_pull_request and self._awaits_approval_of_test(name):
            return RunStatus(state, has_deployed, "approval", f"runyard approve {name}", "it changes the gate or the test")
        if state in ("succeeded", "cancelled"):
            return RunStatus(state, has_deployed)

        key = f"{name} {run['ended_ms']}"
        if key in self._ended_runs:
            return self._ended_runs[key]
        text = self._why(name)
        status = RunStatus(state, has_deployed, explanation=text.partition("\n")[0])
        for question, pattern in _QUESTIONS.items():
            offer = re.search(pattern, text)
            if offer and (question == "override") == status.has_ended:
                status = RunStatus(state, has_deployed, question, f"{offer.group()} decided", status.explanation)
                break
        if status.has_ended:
            self._ended_runs[key] = status
        return status

    def _awaits_approval_of_test(self, name: str) -> bool:
        # `ps` leaves this field out.
        return bool(self._json("describe", name)["trigger"]["awaits_gate_approval"])

    def _read_live(self, revision: int) -> Live | None:
        """Returns what really answers, or `None` while the gateway has yet to learn of the revision."""
        if self._publishes:
            return Live(*(self._shell.outside / "published").read_text().splitlines()[:3])

        connection = http.client.HTTPConnection(self._gateway, timeout=30)
        try:
            connection.request("GET", "/churn/")
            lines = connection.getresponse().read().decode().splitlines()
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()
        return Live(*lines[:3]) if len(lines) == 4 and lines[3].startswith(f"churn@{revision}/") else None

    def _read_champion(self) -> str | None:
        folder = self._shell.top / "champion"
        shutil.rmtree(folder, ignore_errors=True)
        result = self._shell.query("runyard", "models", "pull", "churn@champion", "--into", str(folder))
        if result.returncode == _EXIT_NOT_FOUND:
            return None
        if result.returncode:
            raise Undecided(f"cannot pull the champion: {result.stderr.strip()}")
        return (folder / "weights").read_text().strip()

    def _deployments(self) -> dict[str, Json]:
        return {deployment["name"]: deployment for deployment in self._items("deploy", "ls")}

    def _why(self, name: str) -> str:
        return "\n".join(f"{item['sentence']}\n{item['next']}" for item in self._items("why", name))

    def _items(self, *arguments: str) -> list[Json]:
        return list(self._json(*arguments)["items"])

    def _json(self, *arguments: str) -> Json:
        result = self._shell.query("runyard", *arguments, "-o", "json")
        try:
            return dict(json.loads(result.stdout))
        except ValueError as error:
            raise Undecided(f"`runyard {' '.join(arguments)}` failed: {result.stderr.strip()}") from error


def _is_working(run: Json) -> bool:
    """Returns whether a stage runs that never asks. This saves calls of `why`."""
    return any(stage["kind"] in ("task", "evaluation") and stage["state"] == "running" for stage in run["stages"])


def _is_rolling_out(deployment: Json) -> bool:
    revisions = deployment["revisions"]
    is_publishing = deployment["published"] and any(replica["state"] not in _ENDED for it in revisions for replica in it["replicas"])
    return bool(is_publishing or deployment["rolling_back_from"] or any(it["state"] in _ROLLING_OUT for it in revisions))


def _progress(runs: dict[str, Json], deployments: dict[str, Json]) -> object:
    return (
        {name: (run["state"], run.get("gate"), [stage["state"] for stage in run["stages"]]) for name, run in runs.items()},
        {name: (it["serving_revision"], len(it["revisions"]), _is_rolling_out(it)) for name, it in deployments.items()},
    )
