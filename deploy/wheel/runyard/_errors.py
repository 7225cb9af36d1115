"""The exceptions for the command's exit codes, and its warnings."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Sequence


class RunyardError(Exception):
    """A command failed. `causes` says why, `help` what to do, and `code` is the command's exit code."""

    def __init__(self, message: str, causes: Sequence[str] = (), help: str = "", code: int = 1) -> None:
        super().__init__(message)
        self.message = message
        self.causes = list(causes)
        self.help = help
        self.code = code

    def __str__(self) -> str:
        details = [f"because: {cause}" for cause in self.causes] + ([f"help: {self.help}"] if self.help else [])
        return "\n  ".join([self.message, *(detail.replace("\n", "\n    ") for detail in details)])


class NotFound(RunyardError):
    """The run, version, metric or file does not exist."""


class StillPending(RunyardError, TimeoutError):
    """A wait timed out, or a gate waits for an approval. The run continues."""


class RunFailed(RunyardError):
    """The run failed or was cancelled, or its gate did not pass."""


class GateRejected(RunFailed):
    """A gate rejected the model."""


class GateInconclusive(RunFailed):
    """A gate had too little evidence to pass the model."""


class RunyardWarning(UserWarning):
    """A warning that the command printed."""


def error_class(code: int, default: type[RunyardError] = RunyardError) -> type[RunyardError]:
    """Returns the exception for an exit code."""
    classes: dict[int, type[RunyardError]] = {5: NotFound, 7: GateRejected, 8: StillPending, 9: GateInconclusive}
    return classes.get(code, default)


def warn(*texts: str) -> None:
    """Issues each text that is not empty as a warning, at the line that called this package."""
    level, frame = 1, sys._getframe()
    while frame.f_back is not None and frame.f_globals.get("__package__") == __package__:
        level, frame = level + 1, frame.f_back

    for text in filter(None, texts):
        warnings.warn(text, RunyardWarning, stacklevel=level)
