"""The team's single moves. Each ends by waiting for the cluster, and showing the result to the oracle."""

from __future__ import annotations

from dataclasses import replace

from .cluster import Cluster, Json, Snapshot
from .history import Decision, Move, Observation, Rollback, Run, RunKind
from .oracle import Oracle
from .pipelines import CHAMPION, STAGE_BY_DEPLOYMENT, Pipeline
from .repository import Commit, Repository
from .shell import NotReleased, Shell, Undecided
from .slips import Slip
from .toy import LENIENT, Project

# A run can ask at each gate, again after an override, on staging, and twice in each region.
_QUESTIONS_PER_RUN_MAX = 9


class Team:
    """Creating a team starts its cluster, and releases the first model."""

    def __init__(self, shell: Shell, pipeline: Pipeline, oracle: Oracle, project: Project) -> None:
        self.shell = shell
        self.pipeline = pipeline
        self.step = 0
        self.runs: dict[str, Run] = {}
        self.held_run: str | None = None
        self.served: dict[str, list[int]] = {name: [] for name in pipeline.deployments}  # Revisions, oldest first.
        self.live_versions: dict[int, str] = {}  # The weights of each version that all deployments have served.
        self._oracle = oracle
        self._open_pull_requests: dict[str, int] = {}  # By the name of their run.

        self.repository = Repository(shell, pipeline)
        self.cluster = Cluster(shell, pipeline)
        if pipeline.has_judge or pipeline.has_dependent:
            for forgiven in 0, LENIENT:
                shell.run(f'echo {forgiven} | put "$top/judge/forgiven"; runyard models add judge "$top/judge"')
        self.repository.create_project(project)
        if project.slip:
            self._require_plan()
        known = set(self.cluster.list_runs())
        self.repository.connect()

        first = self._await_push(project, known)
        for name in pipeline.approved_deployments:
            shell.run(f"wait_until runyard approve {first}/{STAGE_BY_DEPLOYMENT[name]} --reason first 2>/dev/null")
        self.seen: Snapshot = self.observe()

    def live_commit(self, deployment: str) -> Commit:
        return self.repository.commits[self.seen.commits[deployment]]

    def live_project(self, deployment: str) -> Project:
        """Returns the files that were released, which differ from their commit after an uncommitted edit."""
        return self.runs.get(self.seen.serving[deployment].run, self.live_commit(deployment)).project

    def push(self, project: Project) -> str:
        """Pushes to main, and returns the run's name without waiting for its end."""
        known = set(self.cluster.list_runs())
        self.repository.push(project)
        return self._await_push(project, known)

    def commit_slip(self, slip: Slip | None) -> None:
        """The next push takes the commit along."""
        self.repository.commit_on_main(replace(self.repository.main.project, slip=slip))
        self._require_plan()

    def _require_plan(self) -> None:
        if not self.shell.attempt("runyard plan >/dev/null"):
            raise NotReleased("`plan` refuses the file")

    def _await_push(self, project: Project, known: set[str]) -> str:
        if project.slip and project.slip.removes_push_trigger:
            self.shell.run("runyard run --detach")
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

    def submit(self, kind: RunKind, flags: str, project: Project) -> str | None:
        """Runs the checked-out files by hand. Returns the run's name, unless it is refused."""
        known = set(self.cluster.list_runs())
        if not self.shell.attempt(" ".join(["runyard run", *flags.split(), "--detach"])):
            return None
        name = self._await_run(kind, project, known)
        self.runs[name] = replace(self.runs[name], is_by_hand=True)
        if kind in ("reuse", "only"):
            weights = self.runs[flags.partition("--reuse")[2].split()[0]].weights if kind == "reuse" else self.seen.champion
            self.runs[name] = replace(self.runs[name], borrowed_weights=weights)
        return name

    def run_day(self, day: str, flags: str, project: Project) -> str:
        """Runs the checked-out commit for one day, until it ends or asks."""
        known = set(self.cluster.list_runs())
        self.shell.attempt(f"runyard run --days day={day} {flags}")
        name = self._await_run("full", project, known)
        self.runs[name] = replace(self.runs[name], day=day, is_by_hand=True)
        self.observe()
        return name

    def train_adhoc(self) -> str:
        """Runs the checked-out training without the pipeline, and returns the run's name."""
        known = set(self.cluster.list_runs())
        self.repository.train_adhoc()
        return (set(self.cluster.list_runs()) - known).pop()

    def reply(self, name: str, reply: str, canary_reply: str = "promote") -> None:
        """Replies to the questions of a run, one after the other. `Action` lists the replies."""
        for _ in range(_QUESTIONS_PER_RUN_MAX):
            question = self.runs[name].question
            if question is None:
                return
            goes_on = self._end_canary(name, question.deployment, canary_reply) if question.kind == "canary" else self._decide(name, reply)
            if not goes_on:
                return

    def _decide(self, name: str, reply: str) -> bool:
        """Replies to one question, and returns whether the run goes on."""
        run, command = self.runs[name], self.seen.runs[name].command
        kind = run.question and run.question.kind
        if reply == "ignore" or (kind == "override" and reply != "override"):
            return False
        # A pull request is turned down by closing it.
        if run.kind == "pull request" and (reply == "cancel" or (reply, kind) == ("reject", "approval")):
            return False
        if reply == "cancel":
            self.cancel(name)
            return False

        is_yes = reply != "reject"
        line = command if is_yes else command.replace("approve", "reject")
        # After an override, the gate can still wait for an approval, which has its own exit code.
        if not self.shell.attempt(f"{line} || [ $? = 8 ]" if kind == "override" else line):
            return False
        self.observe(Move(decision=Decision(name, is_yes)))
        return is_yes

    def _end_canary(self, name: str, deployment: str, reply: str) -> bool:
        """Returns whether the run goes on."""
        command = self.seen.runs[name].command
        if reply == "promote" and command and self.shell.attempt(command):
            self.observe(Move(decision=Decision(name)))
            return True
        if reply == "cancel":
            self.cancel(name)
        elif reply == "roll back":
            self.roll_back(deployment)
        elif reply == "break" and deployment in self.seen.canaries:
            self.break_revision(deployment, self.seen.canaries[deployment].number)
        return False

    def cancel(self, name: str) -> None:
        if self.shell.attempt(f"runyard cancel {name} --reason odd"):
            self.observe(Move(cancelled=name))

    def retry(self, name: str) -> None:
        if self.shell.attempt(f"runyard retry {name}"):
            self.observe(Move(retried=name))

    def roll_back(self, deployment: str, to: int | None = None) -> None:
        is_accepted = self.shell.attempt(f"runyard rollback {deployment}{f' --to {to}' if to else ''} --reason incident")
        can_start = not (self.shell.outside / f"down-{deployment}").exists()
        self.observe(Move(rollback=Rollback(deployment, to, can_start) if is_accepted else None))

    def move_alias(self, version: int) -> None:
        is_accepted = self.shell.attempt(f"runyard models alias {CHAMPION} {version} --override-reason incident")
        self.observe(Move(alias_moved_to=self.live_versions[version] if is_accepted else None))

    def break_revision(self, deployment: str, revision: int) -> None:
        """Makes a revision fail its clients' requests, and sends those until Runyard rolls it back."""
        self.shell.run(f'touch "$outside/broken-{deployment}@{revision}"; wait_until traffic_is_served {deployment}')
        self.observe(Move(rollback=Rollback(deployment)))

    def pin(self, deployment: str) -> None:
        is_accepted = self.shell.attempt(f"runyard pin {deployment} --reason freeze")
        self.observe(Move(pinned=deployment if is_accepted else None))

    def unpin(self) -> None:
        self.observe(Move(unpinned=frozenset(name for name in sorted(self.seen.pins) if self.shell.attempt(f"runyard unpin {name} --yes"))))

    def run_nightly_job(self) -> None:
        self.shell.run('rm -f "$outside/scored-with"')
        self.shell.attempt('runyard run -f nightly.runyard.yaml --wait; echo "the nightly job read: $(cat "$outside/scored-with")"')
        result = self.shell.outside / "scored-with"
        if not result.exists():
            raise Undecided("the nightly job did not run")
        self.observe(Move(nightly_weights=result.read_text().strip()))

    def observe(self, move: Move | None = None) -> Snapshot:
        move = move or Move()
        self.seen = seen = self.cluster.settle(self.held_run)

        for name, run in list(self.runs.items()):
            if run.kind == "pull request" and name not in self._open_pull_requests:
                continue
            status = seen.runs[name]
            question = None if self._is_green(name) else status.question
            self.runs[name] = replace(
                run,
                has_ended=status.has_ended,
                has_bad_verdict=status.has_bad_verdict,
                is_past_gate=status.is_past_gate,
                is_experiment=status.is_experiment,
                deployed=status.deployed,
                question=question,
                explanation=status.explanation,
            )
            if run.project.slip and "in the candidate's results: no metric" in status.report:
                raise NotReleased("the gate refuses a check on a metric that the results lack")
            if name != self.held_run and (not run.has_ended or status.has_ended != run.has_ended or name == move.retried or move.decision == Decision(name)):
                stage = STAGE_BY_DEPLOYMENT.get(question.deployment, "") if question else ""
                self.shell.lines.append(f"wait_until is_at_rest {name} {stage} # {status.state}" + (f", asks: {status.explanation}" if question else ""))

        for name, revision in seen.serving.items():
            if revision.number not in self.served[name]:
                self.served[name].append(revision.number)
        if len(versions := set(seen.versions.values())) == 1 and seen.champion == seen.serving[self.pipeline.production[0]].live.weights:
            self.live_versions[versions.pop()] = seen.champion
        live = "; ".join(f"{name}: {it.live.weights}, {it.live.strengths[0]}%" for name, it in seen.serving.items())
        self.shell.lines.append(f"wait_until rollouts_have_ended; show {' '.join(seen.serving)}  # {live}; champion: {seen.champion}")

        observation = Observation(
            self.step,
            seen.serving,
            seen.champion,
            tuple(self.runs.values()),
            self.cluster.evaluations(),
            seen.canaries,
            seen.pins,
            scorer_is_down=(self.shell.outside / "scorer-down").exists(),
            move=move,
            dependent_weights=self.cluster.dependent_weights(),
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
            found = next((name for name, run in self.cluster.list_runs().items() if is_awaited(run)), None)
            # A misspelled baseline is refused only once there is a champion.
            if found is None and project.slip:
                self._require_plan()
            return found

        name = self.shell.wait_for(f"a new run ({kind})", new_run)
        self.shell.lines.append(f"wait_until has_started {name}")
        self.runs[name] = Run(name, kind, project)
        return name
