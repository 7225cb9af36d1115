"""Starts a `runyard dev` cluster, and reads it through the CLI and the gateway."""

from __future__ import annotations

import http.client
import json
import re
import shutil
from dataclasses import dataclass
from typing import Any

from .history import Evaluation, Live, Question, QuestionKind, Revision
from .pipelines import SECOND_GATE, STAGE_BY_DEPLOYMENT, Pipeline
from .questions import Prompt, read_question
from .shell import NotReleased, Shell, Undecided

Json = dict[str, Any]

_ENDED = ("succeeded", "failed", "cancelled", "skipped")
_EXIT_NOT_FOUND = 5
_DEPLOYMENT_BY_STAGE = {stage: name for name, stage in STAGE_BY_DEPLOYMENT.items()}
# A canary gets half of the requests, so this many reach both revisions.
_REQUESTS_PER_READ_MAX = 20

# The commands that `why` offers. Other text never becomes a command.
_VERDICT = r"runyard (?:gate )?approve [\w/-]+ --reason"
_OVERRIDE = r"runyard (?:gate )?approve [\w/-]+ --override-reason"
_HOTFIX = r"runyard run(?: --(?:from|only|reuse) [\w-]+| --release)+"


@dataclass(frozen=True)
class RunStatus:
    state: str
    has_bad_verdict: bool
    is_past_gate: bool
    is_experiment: bool
    deployed: frozenset[str]
    question: Question | None
    command: str  # The command that says yes to the question.
    explanation: str
    report: str  # That of the gate which has stopped the run.

    @property
    def has_ended(self) -> bool:
        return self.state in _ENDED


@dataclass(frozen=True)
class Snapshot:
    runs: dict[str, RunStatus]
    serving: dict[str, Revision]
    canaries: dict[str, Revision]
    commits: dict[str, str]  # The commit that each deployment serves.
    versions: dict[str, int]  # The model version that each deployment serves.
    champion: str | None
    pins: frozenset[str]


class Cluster:
    def __init__(self, shell: Shell, pipeline: Pipeline) -> None:
        self._shell = shell
        self._pipeline = pipeline
        self._ended_runs: dict[str, tuple[Prompt | None, str]] = {}

        shell.start("run_cluster")
        shell.run("wait_until cluster_is_up")
        self._gateway = shell.query("bash", "-c", "gateway").stdout.strip()

    def list_runs(self) -> dict[str, Json]:
        return {run["name"]: run for run in self._items("ps", "--all", "--limit", "1000")}

    def offered_hotfix(self, names: list[str]) -> str | None:
        """Returns the first `runyard run` command that `why` offers for one of the names."""
        commands = (command for name in names for command in re.findall(_HOTFIX, self._why(name)))
        return next((command for command in commands if command != "runyard run --release"), None)

    def evaluations(self) -> frozenset[Evaluation]:
        lines = (self._shell.outside / "evaluations").read_text().splitlines()
        return frozenset(Evaluation(*line.split(",")) for line in lines)

    def trainings(self) -> list[str]:
        """Returns the weights of each training that has really run."""
        return (self._shell.outside / "trainings").read_text().splitlines()

    def dependent_weights(self) -> str | None:
        return (self._shell.outside / "upstream").read_text().strip() if self._pipeline.has_dependent else None

    def settle(self, held_run: str | None) -> Snapshot:
        """Waits until each run but `held_run`, and each rollout, has ended or waits for a person."""
        try:
            return self._shell.wait_for("the runs and rollouts to end", lambda: self._snapshot(held_run))
        except NotReleased:
            raise
        except Undecided as error:
            busy = [name for name, run in self.list_runs().items() if run["state"] not in _ENDED]
            raise Undecided("; ".join([str(error), *(f"{name}: {self._why(name)}" for name in [*busy, *self._deployments()])])) from error

    def _snapshot(self, held_run: str | None) -> Snapshot | None:
        # Most polls end here, and the list of unfinished runs is much cheaper than that of all.
        active = [run for run in self._items("ps") if run["name"] != held_run and run["state"] not in _ENDED]
        if any(_is_working(run) for run in active):
            return None
        deployments = self._deployments()
        if any(_is_rolling_out(it) for it in deployments.values()) or not all(self._waits_for_person(run, deployments) for run in active):
            return None

        runs = self.list_runs()
        if not all(run["state"] in _ENDED or name == held_run or self._waits_for_person(run, deployments) for name, run in runs.items()):
            return None
        if not all(name in deployments and deployments[name]["serving_revision"] for name in self._pipeline.deployments):
            raise NotReleased(f"the first run did not deploy everywhere: {self._why('churn-1')}")

        serving, canaries, commits, versions = {}, {}, {}, {}
        for name in self._pipeline.deployments:
            deployment = deployments[name]
            main = next((it for it in deployment["revisions"] if it["number"] == deployment["serving_revision"]), None)
            revisions = main and self._read_revisions(name, [_with_run(main, deployment), *(it for it in deployment["revisions"] if it["state"] == "canary")])
            if not main or not revisions:
                return None
            serving[name], commits[name], versions[name] = revisions[0], main["commit"], main["model_version"]
            if revisions[1:]:
                canaries[name] = revisions[1]

        pins = [(pin["name"], pin["message"]) for pin in self._items("pin")]
        statuses = {name: self._status(run, deployments, versions, pins) for name, run in runs.items()}
        snapshot = Snapshot(statuses, serving, canaries, commits, versions, self._read_champion(), frozenset(name for name, _ in pins))

        # The reads take time, so they only belong together if nothing has moved meanwhile.
        if _progress(runs, deployments) != _progress(self.list_runs(), self._deployments()):
            return None
        for name, run in runs.items():
            if name != held_run and statuses[name].question and run["state"] not in _ENDED and run.get("awaits_person") is False:
                raise Undecided(f"only a person can go on with {name}, but `ps` does not say so: {statuses[name].explanation}")
        return snapshot

    def _waits_for_person(self, run: Json, deployments: dict[str, Json]) -> bool:
        """Returns whether each unfinished stage asks, or needs another unfinished one."""
        unfinished = {stage["name"]: stage for stage in run["stages"] if stage["state"] not in _ENDED}

        def asks(stage: Json) -> bool:
            return self._gate_waits(run, stage) or _awaits_approval(stage) or _waiting_rollout(run, stage, deployments) is not None

        return bool(unfinished) and all(unfinished.keys() & set(stage["needs"]) or asks(stage) for stage in unfinished.values())

    def _gate_waits(self, run: Json, stage: Json) -> bool:
        if "gate" not in run or stage["kind"] != "gate" or stage["state"] in _ENDED:
            return False
        if not self._pipeline.has_second_gate:
            return bool(run["gate"]["decision"] == "waiting")
        # `ps` has only one gate of a run. Before its verdict, the command fails.
        shown = self._shell.query("runyard", "gate", "show", f"{run['name']}/{stage['name']}", "-o", "json")
        return bool(shown.stdout and json.loads(shown.stdout).get("decision") == "waiting")

    def _status(self, run: Json, deployments: dict[str, Json], versions: dict[str, int], pins: list[tuple[str, str]]) -> RunStatus:
        key = f"{run['name']} {run['ended_ms']} {run.get('gate')}"
        prompt, explanation = self._ended_runs.get(key) or self._read_prompt(run, deployments)
        # A pull request that has succeeded can still be approved.
        if run["state"] in _ENDED and not (prompt and prompt.kind == "approval"):
            self._ended_runs[key] = prompt, explanation

        succeeded = set() if _is_pull_request(run) else {stage["name"] for stage in run["stages"] if stage["state"] == "succeeded"}
        return RunStatus(
            run["state"],
            has_bad_verdict=_has_bad_verdict(run),
            is_past_gate="gate" in succeeded,
            is_experiment=bool(run.get("experiment") and run.get("no_promote")),
            deployed=frozenset(name for name in versions if STAGE_BY_DEPLOYMENT[name] in succeeded),
            question=read_question(prompt, versions, pins) if prompt else None,
            command=prompt.command if prompt else "",
            explanation=explanation,
            report=prompt.report if prompt else "",
        )

    def _read_prompt(self, run: Json, deployments: dict[str, Json]) -> tuple[Prompt | None, str]:
        """Returns the run's first question, and the first line of `why`."""
        name, state = run["name"], run["state"]
        # `ps` leaves this field out.
        if state == "succeeded" and _is_pull_request(run) and self._json("describe", name)["trigger"]["awaits_gate_approval"]:
            return Prompt("approval", f"runyard approve {name} --reason decided"), "it changes the gate or the test"
        if state in ("succeeded", "cancelled"):
            return None, ""

        text = self._why(name)
        explanation = text.partition("\n")[0]
        # A gate has stopped the run if it waits, or if its stage has failed.
        failed = [stage["name"] for stage in run["stages"] if stage["kind"] == "gate" and stage["state"] == "failed"]
        stopping = failed if state in _ENDED else [stage["name"] for stage in run["stages"] if self._gate_waits(run, stage)]
        if stopping and (offer := re.search(_OVERRIDE if state in _ENDED else _VERDICT, text)):
            gate = self._json("gate", "show", f"{name}/{stopping[0]}")
            kind: QuestionKind = "override" if state in _ENDED else "verdict"
            prompt = Prompt(kind, f"{offer.group()} decided", "", tuple(gate["objections"]), gate["text"], gate["verdict"] != "pass", stopping[0] == SECOND_GATE)
            return prompt, explanation

        for stage in run["stages"]:
            deployment = _DEPLOYMENT_BY_STAGE.get(stage["name"], stage["name"])
            if _awaits_approval(stage):
                return Prompt("approval", f"runyard approve {name}/{stage['name']} --reason decided", deployment, tuple(stage["approval"]["objections"])), explanation
            if rollout := _waiting_rollout(run, stage, deployments):
                return Prompt("canary", "" if rollout["paused_by"] else f"runyard deploy promote {deployment} --reason decided", deployment), explanation
        return None, explanation

    def _read_revisions(self, deployment: str, revisions: list[Json]) -> list[Revision] | None:
        """Returns what each revision really answers, or `None` while the gateway has yet to learn of them."""
        if self._pipeline.publishes:
            lines = (self._shell.outside / f"published-{deployment}").read_text().splitlines()
            return [Revision(revisions[0]["number"], revisions[0]["run"], Live(*lines[:4]))]

        answers: dict[str, Live] = {}
        tasks = [f"{deployment}@{revision['number']}" for revision in revisions]
        for _ in range(_REQUESTS_PER_READ_MAX):
            lines = self._request(deployment)
            if len(lines) != 5 or lines[4].partition("/")[0] not in tasks:
                return None
            answers[lines[4].partition("/")[0]] = Live(*lines[:4])
            if len(answers) == len(tasks):
                return [Revision(revision["number"], revision["run"], answers[task]) for revision, task in zip(revisions, tasks)]
        return None

    def _request(self, deployment: str) -> list[str]:
        connection = http.client.HTTPConnection(self._gateway, timeout=30)
        try:
            connection.request("GET", f"/{deployment}/")
            return connection.getresponse().read().decode().splitlines()
        except (OSError, http.client.HTTPException):
            return []
        finally:
            connection.close()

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


def _with_run(revision: Json, deployment: Json) -> Json:
    """A revision that a rollback has started names no run, so this adds that of the original."""
    copies = [it for it in deployment["revisions"] if all(it[key] == revision[key] for key in ("commit", "code_root", "model_root"))]
    return {**revision, "run": revision["run"] or next((it["run"] for it in reversed(copies) if it["run"]), "")}


def _is_pull_request(run: Json) -> bool:
    return bool(run.get("trigger", {}).get("pull_request"))


def _has_bad_verdict(run: Json) -> bool:
    return run.get("gate", {}).get("verdict", "") not in ("", "pass")


def _is_working(run: Json) -> bool:
    """Returns whether a stage runs that never asks."""
    return any(stage["kind"] in ("task", "evaluation") and stage["state"] == "running" for stage in run["stages"])


def _awaits_approval(stage: Json) -> bool:
    return bool(stage.get("approval", {}).get("state") == "waiting")


def _waiting_rollout(run: Json, stage: Json, deployments: dict[str, Json]) -> Json | None:
    """Returns the stage's rollout, if it waits for a person."""
    deployment = deployments.get(_DEPLOYMENT_BY_STAGE.get(stage["name"], ""))
    if deployment is None or stage["state"] != "running" or not _is_held(deployment):
        return None
    rollout: Json = deployment["rollout"]
    return rollout if any(it["number"] == rollout["revision"] and it["run"] == run["name"] for it in deployment["revisions"]) else None


def _is_held(deployment: Json) -> bool:
    rollout = deployment.get("rollout")
    return bool(rollout and (rollout["awaits_approval"] or rollout["paused_by"]))


def _is_rolling_out(deployment: Json) -> bool:
    revisions = deployment["revisions"]
    is_publishing = deployment["published"] and any(replica["state"] not in _ENDED for it in revisions for replica in it["replicas"])
    is_moving = any(it["state"] in ("starting", "canary") for it in revisions) and not _is_held(deployment)
    return bool(is_publishing or deployment["rolling_back_from"] or is_moving)


def _progress(runs: dict[str, Json], deployments: dict[str, Json]) -> object:
    return (
        {name: (run["state"], run.get("gate"), [(stage["state"], stage.get("approval")) for stage in run["stages"]]) for name, run in runs.items()},
        {name: (it["serving_revision"], len(it["revisions"]), _is_rolling_out(it), _is_held(it)) for name, it in deployments.items()},
    )
