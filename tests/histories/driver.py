"""Plays each drawn action as a sequence of the team's moves."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import date, timedelta

from .actions import Action
from .edits import apply_edits
from .history import RunKind
from .pipelines import STAGE_BY_DEPLOYMENT
from .shell import Undecided
from .team import Team
from .toy import Project

# Enough to lose clearly more than the anchor allows.
_DECAY_STEPS = 6


class Driver:
    def __init__(self, team: Team) -> None:
        self._team = team
        self._shell = team.shell
        self._serial = 0
        # What a run by hand needs in order to release.
        self._release_flag = "--release" if team.pipeline.judges_experiments else ""

    def play(self, action: Action) -> None:
        handlers = {
            "push": self._push,
            "decay": self._decay,
            "pull request": self._pull_request,
            "run by hand": self._run_by_hand,
            "run for staging": self._run_for_staging,
            "overlap": self._overlap,
            "failed start": self._failed_start,
            "failed region": self._failed_start,
            "broken release": self._broken_release,
            "scorer outage": self._scorer_outage,
            "retry": self._retry,
            "rollback": self._rollback,
            "alias moved back": self._move_alias_back,
            "failed rollback": self._failed_rollback,
            "dependent rollback": self._dependent_rollback,
            "pin": self._pin,
            "unpin": self._unpin,
            "hotfix": self._hotfix,
            "backfill": self._backfill,
            "ad hoc training": self._adhoc_training,
        }
        run = handlers[action.kind](action)

        if action.waits_overnight:
            self._team.run_nightly_job()
        if run:
            self._team.reply(run, action.reply, action.canary_reply)

    # Each handler returns the run whose questions the team then replies to, if there is one.

    def _push(self, action: Action) -> str | None:
        run = self._team.push(self._edit_main(action))
        self._team.observe()
        return run

    def _decay(self, action: Action) -> str | None:
        """Pushes models that each lose less than the margin, until one does not go live."""
        for _ in range(_DECAY_STEPS):
            run = self._push(replace(action, edits=("slightly worse weights",), reverts=True))
            if self._team.seen.serving[action.deployment].run != run:
                return run
        return None

    def _pull_request(self, action: Action) -> str | None:
        team = self._team
        base, project = team.repository.main.project, self._edit_main(action)
        if project == base:
            return None
        run = team.open_pull_request(project)
        team.observe()
        team.reply(run, action.reply)

        is_turned_down = team.runs[run].question is not None or (action.reply == "reject" and team.seen.runs[run].state != "succeeded")
        if is_turned_down:
            team.close(run)
            team.observe()
            return None

        # The other push edits train.py, so it would conflict with a pull request that does.
        has_same_training = (project.skill, project.training, project.module) == (base.skill, base.training, base.module)
        if action.variant == "after another push" and has_same_training:
            self._push(Action("push", edits=("better weights",)))
            main = team.repository.main.project
            project = replace(project, skill=main.skill, training=main.training)
        merge = team.merge(run, project)
        team.observe()
        return merge

    def _run_by_hand(self, action: Action) -> str | None:
        team = self._team
        where, _, wish = action.variant.partition(" ")
        project = team.repository.main.project if where == "main" else self._edit_main(action)
        is_uncommitted = where == "uncommitted"
        if where == "branch":
            team.repository.branch(team.repository.main, project)
        else:
            team.repository.edit_without_commit(project)

        is_meant = wish == "release" or where == "main"
        kind: RunKind = "trial" if team.pipeline.judges_experiments and not is_meant else "full"
        run = team.submit(kind, self._release_flag if is_meant else "", project)
        if is_uncommitted:
            team.repository.discard_edits()
        team.observe()
        return run

    def _run_for_staging(self, action: Action) -> str | None:
        """Tries a branch on staging, and may then push the same code to main."""
        team = self._team
        project = self._edit_main(action)
        team.repository.branch(team.repository.main, project)
        run = team.submit("trial", f"--stage staging {self._release_flag}", project)
        team.observe()
        if action.variant == "left":
            return run
        if run:
            team.reply(run, action.reply)
        run = team.push(project)
        team.observe()
        return run

    def _overlap(self, action: Action) -> str | None:
        """Holds a run in one of its stages while something else happens."""
        team = self._team
        meanwhile, _, stage = action.variant.partition(" during ")
        project = self._edit_main(action)
        flag = f"hold-{stage}-{project.training}"

        with self._fault(flag):
            if meanwhile == "push":
                # Pushes take turns, so only a run that was started by hand can be overtaken.
                team.repository.commit_on_main(project)
                team.held_run = run = team.submit("full", self._release_flag, project)
            else:
                team.held_run = run = team.push(project)
            self._shell.run(f'wait_until test -e "$outside/{flag}-reached"')
            team.observe()
            if meanwhile == "cancel" and run:
                team.held_run = None
                team.cancel(run)
            else:
                self.play(Action(meanwhile, edits=("worse weights", "better weights"), deployment=action.deployment, reply=action.reply))
        team.held_run = None
        team.observe()
        return run

    def _failed_start(self, action: Action) -> str | None:
        with self._fault(f"down-{action.deployment}"):
            run = self._team.push(self._edit_main(action))
            self._team.observe()
            self._team.reply(run, action.reply)
        if action.variant == "retried":
            self._team.retry(run)
        return run

    def _broken_release(self, action: Action) -> str | None:
        """Releases a model whose server then fails its clients' requests in one deployment."""
        team = self._team
        run = team.push(self._edit_main(action))
        team.observe()
        team.reply(run, "approve")
        revision = team.seen.serving[action.deployment]
        if revision.run == run and action.deployment not in team.seen.canaries:
            team.break_revision(action.deployment, revision.number)
        return None

    def _scorer_outage(self, action: Action) -> str | None:
        with self._fault("scorer-down"):
            run = self._team.push(self._edit_main(action))
            self._team.observe()
        self._team.retry(run)
        return run

    def _retry(self, _: Action) -> str | None:
        statuses = self._team.seen.runs
        stopped = [name for name, run in self._team.runs.items() if run.kind != "pull request" and statuses[name].state in ("failed", "cancelled")]
        if not stopped:
            return None
        self._team.retry(stopped[-1])
        return stopped[-1]

    def _rollback(self, action: Action) -> str | None:
        earlier = self._team.served[action.deployment][:-1]
        targets = {"to the last": earlier[-1:], "to an earlier one": earlier[-2:-1]}.get(action.variant)
        self._team.roll_back(action.deployment, targets[0] if targets else None)
        return None

    def _move_alias_back(self, action: Action) -> str | None:
        """Makes the previous live weights the champion. If a deployment would wait before it follows, the team rolls back instead."""
        team, seen = self._team, self._team.seen
        live = seen.versions[action.deployment]
        earlier = [version for version, weights in team.live_versions.items() if version < live and weights != seen.champion]
        is_quiet = not seen.pins and all(status.has_ended for status in seen.runs.values())
        if not (earlier and is_quiet and set(seen.versions.values()) == {live}):
            return self._rollback(action)
        team.move_alias(max(earlier))
        return None

    def _failed_rollback(self, action: Action) -> str | None:
        with self._fault(f"down-{action.deployment}"):
            self._team.roll_back(action.deployment)
        return self._rollback(action)

    def _dependent_rollback(self, _: Action) -> str | None:
        self._team.roll_back("dependent")
        return None

    def _pin(self, action: Action) -> str | None:
        self._team.pin(action.deployment)
        return None

    def _unpin(self, _: Action) -> str | None:
        self._team.unpin()
        return next((name for name, run in reversed(self._team.runs.items()) if not run.has_ended and run.kind != "pull request"), None)

    def _hotfix(self, action: Action) -> str | None:
        """Ships an edit of the server with a deployment's live weights."""
        team, name = self._team, action.deployment
        how, _, start = action.variant.partition(" from ")
        base = team.live_commit(name) if start == "live" else team.repository.main
        project = self._edit(team.live_project(name) if start == "live" else base.project, action.edits)
        team.repository.branch(base, project)

        weights = team.seen.serving[name].live.weights
        trained = [run.name for run in team.runs.values() if run.kind == "full" and name in run.deployed and run.weights == weights]
        flags = f"--from eval --reuse {trained[-1]}" if trained and how in ("offered", "reuse") else f"--only {STAGE_BY_DEPLOYMENT[name]}"
        flags += "" if how == "experiment" else f" {self._release_flag}"
        if how == "offered" and (offer := team.cluster.offered_hotfix([list(team.runs)[-1], name])):
            flags = offer.removeprefix("runyard run ")

        run = team.submit("trial" if how == "experiment" else "reuse" if "--reuse" in flags else "only", flags, project)
        team.observe()
        return run

    def _backfill(self, action: Action) -> str | None:
        """Releases a new day, and then runs the day before it with a newer commit."""
        team = self._team
        today = date(2026, 1, 1) + timedelta(days=self._serial)

        def retrain(day: date) -> str:
            project = self._edit(team.live_project(action.deployment), ("equal weights",))
            team.repository.branch(team.live_commit(action.deployment), project)
            return team.run_day(day.isoformat(), self._release_flag, project)

        team.reply(retrain(today), "approve")
        return retrain(today - timedelta(days=1))

    def _adhoc_training(self, action: Action) -> str | None:
        """Trains a new commit by hand, and pushes a pipeline that names that run under `from-run:`."""
        team = self._team
        project = self._edit(self._edit_main(action), ("equal weights",))
        team.repository.commit_on_main(project)
        project = replace(project, from_run=team.train_adhoc())
        if action.variant == "edited afterwards":
            project = self._edit(project, ("worse weights",))

        run = team.push(project)
        team.observe()
        if team.cluster.trainings().count(project.weights) != 1:
            raise Undecided(f"{run} did not leave `{project.weights}` trained exactly once, so `from-run:` was not tried")
        return run

    def _edit_main(self, action: Action) -> Project:
        main = self._team.repository.main.project
        live = replace(self._team.live_project(action.deployment), readme_note=main.readme_note, slip=main.slip)
        return self._edit(live if action.reverts else main, action.edits)

    def _edit(self, project: Project, edits: tuple[str, ...]) -> Project:
        self._serial += 1
        return apply_edits(project, edits, self._serial)

    @contextmanager
    def _fault(self, flag: str) -> Iterator[None]:
        self._shell.run(f'touch "$outside/{flag}"')
        yield
        self._shell.run(f'rm "$outside/{flag}"')
