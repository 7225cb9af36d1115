"""The team's git repository: a bare one in a folder, or Gitea's if the history has pull requests."""

from __future__ import annotations

import json
import shutil
from dataclasses import dataclass

from .pipeline_file import render_pipeline
from .pipelines import Pipeline
from .shell import Shell, Undecided
from .toy import INIT_COMMAND, Project, examples_command, render_files


@dataclass(frozen=True)
class Commit:
    tag: str  # Commands name a commit by its tag, because a replay gets other hashes.
    project: Project


class Repository:
    def __init__(self, shell: Shell, pipeline: Pipeline) -> None:
        self._shell = shell
        self._pipeline = pipeline
        self._pull_requests = 0
        self.written_by_init = ""
        self._main_has_branches = False
        self.commits: dict[str, Commit] = {}  # By hash.

        shell.run("git init -q -b main .")
        if pipeline.has_pull_requests:
            if shutil.which("gitea") is None:
                raise Undecided("this seed has pull requests, and gitea is not on PATH")
            shell.start("run_forge")
            shell.run("create_forge_repository")
        else:
            shell.run('git init -q --bare -b main "$top/origin.git"; git remote add origin "$top/origin.git"')

    def create_project(self, project: Project) -> None:
        """Pushes the first commit. The cluster has to be running."""
        if self._pipeline.is_from_init:
            self._write(None, project)
            self.train_adhoc()
            result = self._shell.query("bash", "-c", f"{INIT_COMMAND} --dry-run")
            if result.returncode:
                raise Undecided(f"`init` failed: {result.stderr.strip()}")
            self.written_by_init = result.stdout
        self.main = self._commit(None, project)
        self._shell.run("git push -q origin main")

    def train_adhoc(self) -> None:
        """Runs the checked-out training without the pipeline."""
        self._shell.run("runyard run --name trial --cpus 0.1 -- python3 -BS train.py")

    def connect(self) -> None:
        if self._pipeline.has_pull_requests:
            self._shell.run('runyard secrets set GIT_TOKEN <"$top/token"')
            self._shell.run('runyard repos add "http://$forge/team/ml.git" --name ml --poll 24h --forge gitea --credential GIT_TOKEN')
        else:
            self._shell.run('runyard repos add "$top/origin.git" --name ml --poll 24h')

    def commit_on_main(self, project: Project) -> None:
        self._shell.run("git switch -q main")
        self.main = self._commit(self.main.project, project)
        self._main_has_branches = False

    def push(self, project: Project) -> None:
        self.commit_on_main(project)
        self._shell.run("git push -q origin main")

    def branch(self, base: Commit, project: Project) -> Commit:
        """Commits on a new branch, which stays checked out."""
        self._shell.run(f"git switch -qc branch{len(self.commits)} {base.tag}")
        self._main_has_branches |= base == self.main
        return self._commit(base.project, project)

    def edit_without_commit(self, project: Project) -> None:
        """Leaves main's files edited, until `discard_edits`."""
        # A branch may have been released, and main's head would then be an older commit, which rightly asks.
        if self._main_has_branches:
            self.branch(self.main, self.main.project)
        else:
            self._shell.run("git switch -q main")
        self._write(self.main.project, project)

    def discard_edits(self) -> None:
        self._shell.run("git reset -q --hard; git clean -qfd")

    def open_pull_request(self, project: Project) -> int:
        request = json.dumps({"head": f"branch{len(self.commits)}", "base": "main", "title": "change"})
        self.branch(self.main, project)
        self._shell.run(f"git push -q origin HEAD; wait_until call_forge /pulls '{request}' >/dev/null")
        self._pull_requests += 1
        return self._pull_requests

    def pull_request_status(self, number: int) -> str:
        """Returns the state of the status that a team would require, or an empty string."""
        head = json.loads(self._call_forge(f"/pulls/{number}"))["head"]["sha"]
        statuses = json.loads(self._call_forge(f"/commits/{head}/status")).get("statuses") or []
        return "".join(status["status"] for status in statuses if status["context"] == "runyard/churn")

    def merge(self, number: int, merged: Project) -> None:
        self._shell.run(f"""wait_until call_forge /pulls/{number}/merge '{{"Do":"merge"}}'; git switch -q main; git pull -q --ff-only origin main""")
        self.main = self._tag(merged)
        self._main_has_branches = False

    def close(self, number: int) -> None:
        self._shell.run(f"""call_forge /pulls/{number} '{{"state":"closed"}}' PATCH >/dev/null; runyard repos poll ml""")

    def _call_forge(self, path: str) -> str:
        result = self._shell.query("bash", "-c", f"call_forge {path}")
        if result.returncode:
            raise Undecided(f"the forge did not answer {path}")
        return result.stdout

    def _render(self, project: Project) -> dict[str, str]:
        files = render_files(self._pipeline, project)
        if self.written_by_init or not self._pipeline.is_from_init:
            files["runyard.yaml"] = render_pipeline(self._pipeline, project, self.written_by_init)
        return files

    def _write(self, parent: Project | None, project: Project) -> None:
        old = self._render(parent) if parent else {}
        new = self._render(project)

        lines = [f"rm {path}" for path in old if path not in new]
        lines += [f"put {path} <<'END'\n{text}END" for path, text in new.items() if old.get(path) != text]
        examples = examples_command(self._pipeline, project.test)
        if parent is None or examples_command(self._pipeline, parent.test) != examples:
            lines.append(examples)
        if lines:
            self._shell.run("\n".join(lines))

    def _commit(self, parent: Project | None, project: Project) -> Commit:
        self._write(parent, project)
        self._shell.run(f"git add -A; git commit -q --allow-empty -m 'change {len(self.commits)}'")
        return self._tag(project)

    def _tag(self, project: Project) -> Commit:
        commit = Commit(f"commit{len(self.commits)}", project)
        self._shell.run(f"git tag {commit.tag}")
        self.commits[self._shell.query("git", "rev-parse", "HEAD").stdout.strip()] = commit
        return commit
