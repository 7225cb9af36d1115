"""Asks a project's build backend (PEP 517) for its metadata. See build_backend.rs."""

import email
import functools
import importlib
import json
import os
import shutil
import sys
import tempfile
from email.message import Message
from typing import Any

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name


def mirror(workspace: str, copy: str) -> None:
    """Copies the workspace, since a backend writes into it. Links what is too large to be code."""
    pending, entries_left = [(workspace, copy)], 5000
    for source, target in pending:
        is_link = os.path.islink(source)
        if not is_link and os.path.isdir(source):
            names = sorted(name for name in os.listdir(source) if not name.endswith(".egg-info"))
            if len(names) <= min(entries_left, 1000) or len(pending) == 1:
                entries_left -= len(names)
                os.mkdir(target)
                pending += [(os.path.join(source, it), os.path.join(target, it)) for it in names]
                continue
        elif is_link or os.path.getsize(source) <= 1 << 16 and os.access(source, os.R_OK):
            shutil.copy(source, target, follow_symlinks=False)
            continue
        os.symlink(source, target)


def observe_source_dirs(found: "list[str]") -> None:
    """Makes setuptools add the directories that have the project's packages to `found`."""
    from setuptools import Distribution

    original = Distribution.run_commands

    def run_commands(self: Distribution) -> None:
        original(self)
        for package, folder in sorted({"": ".", **(self.package_dir or {})}.items()):
            parents = [".." for part in package.split(".") if part]
            found.append(os.path.relpath(os.path.join(folder or ".", *parents)))

    Distribution.run_commands = run_commands


def dependencies(metadata: Message, extras: "list[str]") -> "list[str]":
    found, extras = set(), [""] + extras
    for extra in extras:
        for line in metadata.get_all("Requires-Dist", []):
            requirement = Requirement(line)
            if requirement.marker and not requirement.marker.evaluate({"extra": extra}):
                continue
            requirement.marker = None
            if canonicalize_name(requirement.name) == canonicalize_name(metadata["Name"]):
                extras += requirement.extras.difference(extras)
            else:
                found.add(str(requirement))
    return sorted(found)


def ask(request: "dict[str, Any]", scratch: str) -> "dict[str, object]":
    mirror(request["root"], scratch + "/code")
    os.chdir(os.path.join(scratch, "code", request["folder"]))
    # A snapshot has no git history to take a version from.
    os.environ.update(GIT_CEILING_DIRECTORIES=scratch, SETUPTOOLS_SCM_PRETEND_VERSION="0", PBR_VERSION="0")

    sys.path[:0] = map(os.path.abspath, request["backend_path"])
    module, _, attributes = request["backend"].partition(":")
    backend = functools.reduce(getattr, filter(None, attributes.split(".")), importlib.import_module(module))
    if request["hook"] == "requires":
        return {"dependencies": getattr(backend, "get_requires_for_build_wheel", list)()}

    source_dirs: list[str] = []
    if "setuptools" in sys.modules:
        observe_source_dirs(source_dirs)
    output = tempfile.mkdtemp(dir=scratch)
    with open(os.path.join(output, backend.prepare_metadata_for_build_wheel(output), "METADATA"), "rb") as file:
        metadata = email.message_from_string(file.read().decode(errors="replace"))
    return {"name": metadata["Name"], "dependencies": dependencies(metadata, request["extras"]), "source_dirs": source_dirs}


sys.tracebacklimit = 1  # the frames of the backend would hide the cause
result_path = os.path.abspath("result")
with tempfile.TemporaryDirectory(dir=os.getcwd()) as scratch:
    try:
        result = ask(json.loads(sys.argv.pop()), scratch)
    except SystemExit as stop:
        sys.exit(stop.code or "setup.py exited before it returned its metadata")
with open(result_path, "w") as file:
    json.dump(result, file)
