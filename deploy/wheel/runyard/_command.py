"""Finds and runs the `runyard` binary."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cache
from importlib import metadata
from pathlib import Path
from typing import IO, Any

from ._errors import RunyardError, error_class, warn

Document = dict[str, Any]

# With these flags, stderr has only warnings and errors.
_QUIET = ("--quiet", "--progress=none", "--color=never", "--no-input")
# Time that an interrupted command gets to detach before it is killed.
_DETACH_SECONDS = 2


@cache
def _binary_of_wheel() -> str | None:
    """Returns the binary that was installed with this package. It is not on `PATH` unless the environment is activated."""
    site = Path(__file__).parent.parent
    # `pip install --target` records a wrong path, and puts the binary beside the package.
    candidates = [site / "bin" / "runyard"]
    for wheel in metadata.distributions(name="runyard", path=[str(site)]):
        candidates += [site / file for file in wheel.files or () if file.name == "runyard"]
    return next((str(path) for path in candidates if path.is_file()), None)


def find_binary() -> str:
    """Returns `$RUNYARD_BINARY`, or the binary of this package's wheel, or the one on `PATH`."""
    binary = os.environ.get("RUNYARD_BINARY") or _binary_of_wheel() or shutil.which("runyard")
    if binary is None:
        raise RunyardError("cannot find the `runyard` binary", help="install Runyard's wheel again, or set RUNYARD_BINARY to its path")
    return binary


def options(**values: object) -> list[str]:
    """Returns `--name=value` for each value, `--name` for True, and nothing for None and False. A list repeats its option."""
    arguments = []
    for name, value in values.items():
        flag = "--" + name.replace("_", "-")
        for item in value if isinstance(value, (list, tuple)) else [value]:
            if item is True:
                arguments.append(flag)
            elif item is not None and item is not False:
                arguments.append(f"{flag}={os.fspath(item) if isinstance(item, os.PathLike) else item}")
    return arguments


@dataclass(frozen=True)
class Command:
    """The binary with its global flags. Without `directory` and `environment`, those of the process apply."""

    flags: Sequence[str] = ()
    directory: str | None = None
    environment: dict[str, str] | None = None

    def __repr__(self) -> str:
        # The environment may hold a token.
        return f"Command({list(self.flags)})"

    def pinned(self) -> Command:
        """Returns a command that keeps the present directory and variables, because they select the cluster."""
        return replace(self, directory=os.getcwd(), environment=dict(os.environ))

    def json(self, *arguments: str) -> Document:
        """Returns the command's document. Raises for any exit code but 0."""
        code, document = self.outcome(*arguments)
        if code != 0:
            raise error_class(code)(f"`runyard {' '.join(arguments)}` exited with {code}", [json.dumps(document)], code=code)
        return document

    def outcome(self, *arguments: str) -> tuple[int, Document]:
        """Returns the exit code and the document of a command whose exit code is also a verdict on a run or a gate."""
        with self._start("json", arguments) as (process, stderr):
            output = process.communicate()[0]
            _report(process.returncode, stderr, is_verdict=bool(output))

        try:
            return process.returncode, json.loads(output or "{}")
        except ValueError as error:
            raise RunyardError(f"`runyard {' '.join(arguments)}` did not print one JSON document", [str(error)]) from None

    def lines(self, *arguments: str) -> Generator[str, None, None]:
        """Yields the lines that the command prints for people, with their line ends, as they arrive."""
        with self._start("table", arguments) as (process, stderr):
            for line in process.stdout or ():
                yield line.decode(errors="replace")
            _report(process.wait(), stderr, is_verdict=False)

    @contextmanager
    def _start(self, output_format: str, arguments: Sequence[str]) -> Iterator[tuple[subprocess.Popen[bytes], IO[bytes]]]:
        """Starts the binary, and ends it when the block is left. That never cancels a run."""
        argv = [find_binary(), f"--output={output_format}", *_QUIET, *self.flags, *arguments]
        with tempfile.TemporaryFile() as stderr:
            try:
                process = subprocess.Popen(
                    argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=stderr, cwd=self.directory, env=self.environment
                )
            except OSError as error:
                raise RunyardError(f"cannot start {argv[0]}", [str(error)]) from error

            with process:
                try:
                    yield process, stderr
                except KeyboardInterrupt:
                    # The command says whether a run was submitted, and how to reattach.
                    process.send_signal(signal.SIGINT)
                    try:
                        process.wait(_DETACH_SECONDS)
                    except subprocess.TimeoutExpired:
                        pass
                    sys.stderr.write(_read(stderr))
                    raise
                finally:
                    process.kill()
                    process.wait()


def _read(file: IO[bytes]) -> str:
    file.seek(0)
    return file.read().decode(errors="replace")


def _report(code: int, stderr: IO[bytes], is_verdict: bool) -> None:
    """Raises the error that a finished command printed, or else passes its warnings on."""
    text = _read(stderr).strip()
    diagnostics, _, last_line = text.rpartition("\n")
    if code != 0 and last_line.startswith('{"error":'):
        error = json.loads(last_line)["error"]
        causes = error["causes"] + ([diagnostics] if diagnostics else [])
        raise error_class(code)(error["message"], causes, error.get("help") or "", code)

    if code < 0 or code == 130 or (code != 0 and not is_verdict):
        # Errors in the arguments, and those of commands that print text, are not JSON.
        text, _, remedy = text.partition("\n  help: ")
        message, *causes = text.removeprefix("error: ").split("\n  because: ")
        ending = f"was ended by signal {-code}" if code < 0 else f"exited with {code}"
        raise error_class(code)(message or f"`runyard` {ending}", causes, remedy, code)

    warn(text.removeprefix("warning: "))
