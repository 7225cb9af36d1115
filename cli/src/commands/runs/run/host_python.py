"""Prints this interpreter's environment as the JSON of `ObservedPython`.

The argument is the directory of the code snapshot. The script imports no installed package. It
runs on Python 3.6, which research code still uses and which lacks importlib.metadata.
"""

import json
import os
import re
import sys
from os.path import dirname, join, realpath, relpath
from urllib.parse import unquote

folder, prefix = realpath(sys.argv[1]), realpath(sys.prefix)
requirements: "set[str]" = set()
private: "set[str]" = set()
inherited: "set[str]" = set()
conda: "set[str]" = set()
conda_paths: "set[str]" = set()
channels: "set[str]" = set()
live: "set[str]" = set()
source_dirs: "list[str]" = []
scripts: "dict[str, str]" = {}
seen = {"pip", "runyard", "python"}


def read(*parts: str) -> str:
    try:
        with open(join(*parts), encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""


def entries(directory: str, *endings: str) -> "list[str]":
    names = os.listdir(directory) if os.path.isdir(directory) else []
    return [join(directory, name) for name in sorted(names) if name.endswith(endings)]


def is_below(path: str, directory: str) -> bool:
    return (realpath(path) + "/").startswith(directory + "/")


def is_code(path: str) -> bool:
    return is_below(path, folder) and not is_below(path, prefix)


def without_login(url: str) -> str:
    return re.sub(r"(?<=://)(?!git@)[^/]*@|\?.*", "", url)


def add_editable(directory: str) -> None:
    if not is_code(directory):
        live.add(directory)
    elif relpath(realpath(directory), folder) not in source_dirs:
        source_dirs.append(relpath(realpath(directory), folder))


def add_import_hook(info: str, project: str) -> None:
    """Finds an editable project's packages, if a hook and not a .pth file provides them."""
    finders = re.findall(r"^(__editable__\w+_finder)\.py,", read(info, "RECORD"), re.MULTILINE)
    mapping = getattr(sys.modules.get("".join(finders)), "MAPPING", {})
    for module, path in mapping.items():
        ending = "/" + module.replace(".", "/")
        path = re.sub(r"\.py$", "", path)
        if path.endswith(ending):
            add_editable(path[: -len(ending)])
        else:
            live.add(path)
    if not mapping and not any(is_below(path, realpath(project)) for path in linked_dirs):
        live.add(project)


def add_package(info: str) -> None:
    metadata = read(info, "METADATA") or read(info, "PKG-INFO") or read(info, "EGG-INFO/PKG-INFO") or read(info)
    matches = [re.search(rf"^{key}: *(\S+)", metadata, re.MULTILINE) for key in ("Name", "Version")]
    name, version = [match.group(1) if match else "" for match in matches]
    name = re.sub(r"[-_.]+", "-", name).lower()
    # Debian's virtual environments have a `pkg-resources` that is on no index.
    if not name or not version or name in seen or name == "pkg-resources":
        return
    seen.add(name)
    if realpath(info) in conda_paths:
        return

    origin = json.loads(read(info, "direct_url.json") or "{}")
    url, vcs = origin.get("url", ""), origin.get("vcs_info")
    project = unquote(url[len("file://") :]) if "dir_info" in origin else ""
    if project and is_code(project) or is_code(info):
        scripts.update(re.findall(r"^(\S+) *= *([\w.]+:[\w.]+)", read(info, "entry_points.txt"), re.MULTILINE))

    if origin.get("dir_info", {}).get("editable"):
        add_import_hook(info, project)
    elif dirname(info) in linked_dirs:
        pass  # From `setup.py develop`.
    elif project and is_code(project):
        requirements.add("-e ." + realpath(project)[len(folder) :])
    elif url and not url.startswith("file:"):
        source = without_login(url)
        if source != url:
            private.add(name)
        if vcs:
            source = f"{vcs['vcs']}+{source}@{vcs['commit_id']}"
        if origin.get("subdirectory"):
            source += "#subdirectory=" + origin["subdirectory"]
        requirements.add(f"{name} @ {source}")
    else:
        requirements.add(f"{name}=={version}")
        if not is_below(dirname(info), prefix) and read(info, "INSTALLER").strip() not in ("pip", "uv"):
            inherited.add(name)
        elif url:
            private.add(name)


for path in entries(join(prefix, "conda-meta"), ".json"):
    package = json.loads(read(path))
    channel = dirname(dirname(package.get("url") or "")) or package.get("channel") or "defaults"
    channel = re.sub(r"/t/[^/]+", "", without_login(channel))
    channels.add(channel)
    conda.add(f"{channel}::{package['name']}={package['version']}={package['build']}")
    infos = re.findall(r"^.*?\.(?:dist-info|egg-info|egg)\b", "\n".join(package.get("files", [])), re.MULTILINE)
    conda_paths.update(realpath(join(prefix, info)) for info in set(infos))

# The directories that .pth files add, other than those of installed packages.
search_path = [path for path in sys.path if os.path.isdir(path)]
linked_dirs = [
    path for path in search_path
    if not re.search(r"/(site|dist)-packages(/|$)", path) and not is_below(path, dirname(realpath(os.__file__)))
    and not is_below(path, join(prefix, "lib"))
]
for path in linked_dirs:
    add_editable(path)
for path in search_path:
    for info in entries(path, ".dist-info", ".egg-info", ".egg"):
        add_package(info)

print("\n" + json.dumps({
    "version": f"{sys.version_info.major}.{sys.version_info.minor}",
    "requirements": sorted(requirements),
    "private_packages": sorted(private),
    "inherited_packages": sorted(inherited),
    "conda_packages": sorted(conda),
    "conda_channels": sorted(channels),
    "source_dirs": source_dirs,
    "project_scripts": scripts,
    "live_paths": sorted(live),
}))
