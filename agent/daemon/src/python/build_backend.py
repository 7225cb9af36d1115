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


def mirror(workspace: str, copy: str) -> "dict[str, str]":
    """Mirrors the workspace with links. Returns those that are small enough to be code, with their sources."""
    links: dict[str, str] = {}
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
        elif is_link or os.path.basename(source) == "setup.py":
            shutil.copy(source, target, follow_symlinks=False)
            continue
        elif os.path.getsize(source) <= 1 << 16 and os.access(source, os.R_OK):
            links[target] = source
        os.symlink(source, target)
    return links


def copy_on_write(links: "dict[str, str]", is_lazy: bool) -> None:
    """Replaces `links` by copies before a backend can write to them. A copied file counts as read by the stage."""

    def copy(targets: "list[str]") -> None:
        for target, source in [(it, links.pop(it)) for it in targets if it in links]:
            if os.path.islink(target):
                os.unlink(target)
                shutil.copy(source, target)

    def audit(event: str, args: Any) -> None:
        if event == "open" and not isinstance(args[0], int) and args[2] & (os.O_WRONLY | os.O_RDWR):
            folder, name = os.path.split(os.fsdecode(args[0]))
            copy([os.path.join(os.path.realpath(folder), name)])
        elif event in ("subprocess.Popen", "os.system", "os.posix_spawn"):
            copy(list(links))

    if is_lazy and hasattr(sys, "addaudithook"):
        sys.addaudithook(audit)
    else:
        copy(list(links))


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
    # Other backends refuse a file that resolves to a path outside the project.
    copy_on_write(mirror(request["root"], scratch + "/code"), request["backend"].startswith("setuptools"))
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
