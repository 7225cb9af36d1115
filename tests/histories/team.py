"""The team's single moves. Each ends by waiting for the cluster, and showing the result to the oracle."""

from __future__ import annotations

from dataclasses import replace

from .cluster import Cluster, Json, Snapshot
from .history import Decision, Observation, Run, RunKind
from .oracle import Oracle
from .pipelines import Pipeline
from .repository import Commit, Repository
from .shell import Shell, Undecided
from .toy import LENIENT, Project

# A run can ask at its gate, again after an override, and at its deploy stage.
_QUESTIONS_PER_RUN_MAX = 3


class Team:
    """Creating a team starts its cluster, and releases the first model."""

    def __init__(self, shell: Shell, pipeline: Pipeline, oracle: Oracle) -> None:
        self.shell = shell
        self.step = 0
        self.runs: dict[str, Run] = {}
        self.held_run: str | None = None
        self._oracle = oracle
        self._open_pull_requests: dict[str, int] = {}  # By the name of their run.

        self.repository = Repository(shell, pipeline)
        self.cluster = Cluster(shell, pipeline.publishes)
        if pipeline.has_judge or pipeline.has_dependent:
            for forgiven in 0, LENIENT:
                shell.run(f'echo {forgiven} | put "$top/judge/forgiven"; runyard models add judge "$top/judge"')
        self.repository.connect()

        first = self._await_run("full", self.repository.main.project, known=set())
        if pipeline.needs_approval:
            shell.run(f"wait_until is_at_rest {first}; runyard approve {first} --reason first")
        self.seen: Snapshot = self.observe()

    @property
    def live_commit(self) -> Commit:
        return self.repository.commits[self.seen.live_commit]

    def push(self, project: Project) -> str:
        """Pushes to main, and returns the run's name without waiting for its end."""
        known = set(self.cluster.list_runs())
        self.repository.push(project)
        return self._await_run("full", project, known)

    def open_pull_request(self, project: Project) -> str:
        known = set(self.cluster.list_runs())
        number = self.repository.open_pull_request(project)
        name = self._await_run("pull request", project, known, number)
        self.runs[name] = replace(self.runs[name], base=self.repository.main.project)
        self._open_pull_requests[name] = number
        return name

    def merge(self, pull_request_run: str, merged: Project) -> str:
        known = set(self.cluster.list_runs())
        self.repository.merge(self._open_pull_requests.pop(pull_request_run), merged)
        name = self._await_run("full", merged, known)
        self.runs[name] = replace(self.runs[name], merges=pull_request_run)
        return name

    def close(self, pull_request_run: str) -> None:
        self.repository.close(self._open_pull_requests.pop(pull_request_run))

    def submit(self, command: str, project: Project) -> str | None:
        """Runs the checked-out commit by hand. Returns the run's name, unless it is refused."""
        known = set(self.cluster.list_runs())
        if not self.shell.attempt(f"{command} --detach"):
            return None
        kind: RunKind = "reuse" if "--reuse" in command else "full" if command == "runyard run" else "only"
        return self._await_run(kind, project, known)

    def run_day(self, day: str, project: Project) -> str:
        """Runs the checked-out commit for one day, until it ends or asks."""
        known = set(self.cluster.list_runs())
        self.shell.attempt(f"runyard run --days day={day}")
        name = self._await_run("full", project, known)
        self.runs[name] = replace(self.runs[name], day=day)
        self.observe()
        return name

    def train_adhoc(self) -> str:
        """Runs the checked-out training without the pipeline, and returns the run's name."""
        known = set(self.cluster.list_runs())
        self.shell.run('runyard run --name trial --env "OUTSIDE=$outside" -- python3 -BS train.py')
        return (set(self.cluster.list_runs()) - known).pop()

    def reply(self, name: str, reply: str) -> None:
        """Replies to the questions of a run, with the commands that `why` offers."""
        for _ in range(_QUESTIONS_PER_RUN_MAX):
            question, command = self.runs[name].question, self.seen.runs[name].command
            if question is None or reply == "ignore" or (question == "override" and reply != "override"):
                return
            # A pull request is turned down by closing it.
            if reply == "reject" and question == "approval" and self.runs[name].kind == "pull request":
                return

            is_yes = reply != "reject"
            line = command if is_yes else command.replace("approve", "reject")
            # After an override, the gate can still wait for an approval, which has its own exit code.
            if not self.shell.attempt(f"{line} || [ $? = 8 ]" if question == "override" else line):
                return
            self.observe(decision=Decision(name, question, is_yes))
            if not is_yes:
                return

    def retry(self, name: str) -> None:
        if self.shell.attempt(f"runyard retry {name}"):
            self.observe(retried=name)

    def roll_back(self, deployment: str) -> None:
        self.observe(rolled_back=self.shell.attempt(f"runyard rollback {deployment} --reason incident"))

    def run_nightly_job(self) -> None:
        self.shell.run('rm -f "$outside/scored-with"')
        self.shell.attempt('runyard run -f nightly.runyard.yaml --wait; echo "the nightly job read: $(cat "$outside/scored-with")"')
        result = self.shell.outside / "scored-with"
        if not result.exists():
            raise Undecided("the nightly job did not run")
        self.observe(nightly_weights=result.read_text().strip())

    def observe(
        self, decision: Decision | None = None, rolled_back: bool = False, retried: str | None = None, nightly_weights: str | None = None
    ) -> Snapshot:
        self.seen = seen = self.cluster.settle(self.held_run)

        for name, run in list(self.runs.items()):
            if run.kind == "pull request" and name not in self._open_pull_requests:
                continue
            status = seen.runs[name]
            question = None if self._is_green(name) else status.question
            self.runs[name] = replace(run, has_ended=status.has_ended, has_deployed=status.has_deployed, question=question, explanation=status.explanation)
            if name != self.held_run and (not run.has_ended or self.runs[name] != run or name == retried):
                self.shell.lines.append(f"wait_until is_at_rest {name}  # {status.state}" + (f", asks for: {question}" if question else ""))
        self.shell.lines.append(f"wait_until rollouts_have_ended; show  # live: {seen.live.weights}, {seen.live.strengths[0]}%; champion: {seen.champion}")

        observation = Observation(
            self.step,
            seen.live,
            seen.champion,
            tuple(self.runs.values()),
            self.cluster.evaluations(),
            is_pinned=bool(seen.pins),
            scorer_is_down=(self.shell.outside / "scorer-down").exists(),
            decision=decision,
            rolled_back=rolled_back,
            retried=retried,
            nightly_weights=nightly_weights,
        )
        known_breaches = len(self._oracle.breaches)
        self._oracle.observe(observation)
        for breach in self._oracle.breaches[known_breaches:]:
            self.shell.comment(f"BREACH of guarantee {breach.guarantee}: {breach.message}")
        return seen

    def _is_green(self, name: str) -> bool:
        """Returns whether the forge lets a pull request be merged although its run has failed."""
        if name not in self._open_pull_requests or self.seen.runs[name].state != "failed":
            return False
        if self.runs[name].has_ended and self.runs[name].explanation == self.seen.runs[name].explanation:
            return self.runs[name].question is None

        def final_status() -> str | None:
            status = self.repository.pull_request_status(self._open_pull_requests[name])
            return status if status in ("success", "failure", "error") else None

        return self.shell.wait_for(f"the status of {name}", final_status) == "success"

    def _await_run(self, kind: RunKind, project: Project, known: set[str], pull_request: int = 0) -> str:
        def is_awaited(run: Json) -> bool:
            return run["name"] not in known and (run.get("trigger") or {}).get("pull_request", 0) == pull_request

        def new_run() -> str | None:
            self.shell.query("runyard", "repos", "poll", "ml")
            return next((name for name, run in self.cluster.list_runs().items() if is_awaited(run)), None)

        name = self.shell.wait_for(f"a new run ({kind})", new_run)
        self.shell.lines.append(f"wait_until has_started {name}")
        self.runs[name] = Run(name, kind, project)
        return name
