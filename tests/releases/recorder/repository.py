"""Connects a repository to the project `ci`, and leaves its statuses and notifications in the outbox."""

import functools
import shutil
import subprocess
import threading
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

from .cluster import HOST, ROOT, Cluster, wait_for

WORK_TREE = ROOT / "repository"


class ReadOnlyForge(SimpleHTTPRequestHandler):
    """Serves git's dumb HTTP protocol and an API whose lists are empty. Every delivery gets a 503."""

    def do_GET(self) -> None:
        if self.path.startswith("/api/"):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"[]")
        else:
            self.path = self.path.removeprefix("/team/ml.git")
            super().do_GET()

    def do_POST(self) -> None:
        self.send_error(503)

    def log_message(self, format: str, *args: object) -> None:
        """Logs nothing."""


def connect(cluster: Cluster) -> ThreadingHTTPServer:
    """Adds the repository, waits for the run of its first commit, and returns the forge."""
    WORK_TREE.mkdir()
    shutil.copy(ROOT / "project/pushed.yaml", WORK_TREE / "runyard.yaml")
    git(cluster, "init --quiet --template= --initial-branch main")
    commit(cluster, "first")

    forge = ThreadingHTTPServer((HOST, 0), functools.partial(ReadOnlyForge, directory=str(WORK_TREE / ".git")))
    threading.Thread(target=forge.serve_forever, daemon=True).start()
    origin = f"http://{HOST}:{forge.server_port}"

    secrets = {"GIT_TOKEN": "test-only-token", "HOOK_URL": f"{origin}/hook", "HOOK_KEY": "test-only-signing-key"}
    for name, value in secrets.items():
        cluster.run(f"secrets set {name} --project ci", stdin=value)
    cluster.run(f"repos add {origin}/team/ml.git --forge github --credential GIT_TOKEN --poll 1s --project ci")
    wait_failed(cluster, "pushed-1")
    return forge


def push_and_pause(cluster: Cluster, forge: ThreadingHTTPServer) -> None:
    commit(cluster, "second")
    wait_failed(cluster, "pushed-2")

    # Another program may have the forge's port when the recording is opened. Without these secrets, nothing is sent there.
    cluster.run("repos pause ml --project ci")
    for name in ("GIT_TOKEN", "HOOK_URL"):
        cluster.run(f"secrets rm {name} --yes --project ci")
    forge.shutdown()
    forge.server_close()


def git(cluster: Cluster, arguments: str) -> None:
    identity = ["-c", "user.name=Alice", "-c", "user.email=alice@example.com"]
    subprocess.run(["git", *identity, *arguments.split()], cwd=WORK_TREE, env=cluster.env, check=True)


def commit(cluster: Cluster, subject: str) -> None:
    git(cluster, "add .")
    git(cluster, f"commit --quiet --allow-empty --message {subject}")
    git(cluster, "update-server-info")


def wait_failed(cluster: Cluster, run: str) -> None:
    wait_for(f"the run {run}", lambda: cluster.call(f"describe {run} --project ci").returncode == 0)
    cluster.wait_state(f"{run} --project ci", "failed")
