"""Versions of datasets and models. The methods are named after the commands, and return their JSON."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from ._command import Command, Document, options


class _Registry:
    _verb: str

    def __init__(self, command: Command) -> None:
        self._command = command

    def ls(self) -> list[Document]:
        """Lists all of the project, each with its aliases and only its newest versions."""
        return list(self._command.json(self._verb, "ls")["items"])

    def get(self, name: str) -> Document:
        """Returns `NAME` with all its `versions` and `aliases`, or `NAME@VERSION` or `NAME@ALIAS` with that version."""
        return self._command.json(self._verb, "get", "--", name)

    def pull(self, name: str, into: str | os.PathLike[str], *, include: str | Sequence[str] = (), force: bool = False) -> Path:
        """Downloads `NAME@VERSION` or `NAME@ALIAS`, and returns the directory."""
        flags = options(into=os.path.abspath(into), include=include, force=bool(force))
        return Path(self._command.json(self._verb, "pull", *flags, "--", name)["path"])


class Datasets(_Registry):
    """The project's datasets."""

    _verb = "datasets"

    def add(self, name: str, path: str | os.PathLike[str], *, message: str | None = None, append: bool = False) -> Document:
        """Makes a directory, a file or a URL the next `version`. The latest version is returned if it has the same content."""
        return self._command.json("datasets", "add", *options(message=message, append=bool(append)), "--", name, os.fspath(path))


class Models(_Registry):
    """The project's registered models."""

    _verb = "models"

    def add(self, name: str, path: str | os.PathLike[str], *, alias: str | None = None, description: str | None = None) -> Document:
        """Registers a directory, a file or a URL as the next `version`."""
        return self._command.json("models", "add", *options(alias=alias, description=description), "--", name, os.fspath(path))
