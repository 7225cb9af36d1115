"""Runs a history's commands in bash, and keeps them, so that a replay is what really ran."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

PRELUDE = Path(__file__).with_name("prelude.sh")
_POLL_SECONDS, _POLL_SECONDS_MAX = 0.2, 2.0

T = TypeVar("T")


class Undecided(Exception):
    """The history cannot go on, for a reason that is no breach of a guarantee."""


class NotReleased(Undecided):
    """Runyard refuses the pipeline file, or its first model does not reach every deployment."""


class Shell:
    """A scratch folder and the processes that were started in it. `patience` limits each wait, in seconds."""

    def __init__(self, binary: Path, patience: int) -> None:
        setup = ["bash", "-c", 'source "$0" && env -0', str(PRELUDE), str(binary)]
        variables = os.fsdecode(subprocess.run(setup, check=True, stdout=subprocess.PIPE).stdout)
        self._env = dict(entry.split("=", 1) for entry in variables.split("\0") if entry)
        self._env["PATIENCE"] = str(patience)
        self._patience = patience
        self._servers: dict[str, subprocess.Popen[bytes]] = {}

        self.top = Path(self._env["top"])
        self.outside = Path(self._env["outside"])
        self.lines: list[str] = []

    def query(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs a program that changes nothing, and leaves it out of the replay."""
        try:
            return subprocess.run(
                arguments,
                cwd=self.top / "repo",
                env=self._env,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                check=False,
                timeout=2 * self._patience,
            )
        except subprocess.TimeoutExpired as error:
            raise Undecided(f"`{' '.join(arguments)}` did not end") from error

    def attempt(self, line: str) -> bool:
        """Runs a command that Runyard may refuse, and returns whether it succeeded."""
        self.lines.append(line)
        result = self.query("bash", "-c", line)
        if result.returncode:
            self.comment(f"exit code {result.returncode}: {result.stderr.strip()}")
        return result.returncode == 0

    def run(self, line: str) -> None:
        self.lines.append(line)
        result = self.query("bash", "-ec", line)
        if result.returncode:
            raise Undecided(f"`{line.splitlines()[-1]}` failed: {result.stderr.strip()}")

    def start(self, function: str) -> None:
        """Starts a function of the prelude that becomes a server."""
        self.lines.append(f"{function} &")
        self._servers[function] = subprocess.Popen(["bash", "-c", function], env=self._env, stdin=subprocess.DEVNULL)

    def comment(self, text: str) -> None:
        self.lines += [f"# {line}" for line in text.splitlines()]

    def wait_for(self, what: str, probe: Callable[[], T | None]) -> T:
        """Returns the first value of `probe` that is neither `None` nor `False`."""
        deadline = time.monotonic() + self._patience
        while True:
            started = time.monotonic()
            value = probe()
            if value is not None and value is not False:
                return value
            for function, server in self._servers.items():
                if server.poll() is not None:
                    raise Undecided(f"{function} ended with code {server.returncode}")
            if time.monotonic() > deadline:
                raise Undecided(f"waited {self._patience} s for {what}")
            # On a busy machine, polls would take the CPU from what they wait for.
            time.sleep(min(_POLL_SECONDS + 3 * (time.monotonic() - started), _POLL_SECONDS_MAX))

    def close(self) -> None:
        for server in self._servers.values():
            server.terminate()
        for server in self._servers.values():
            try:
                server.wait(self._patience)
            except subprocess.TimeoutExpired:
                server.kill()
                server.wait()

        for folder in self.top, self.outside:
            shutil.rmtree(folder, ignore_errors=True)
