#!/usr/bin/env python3
"""Records what a release of Runyard stores and answers. See README.md in this folder.

Usage: record.py [BINARY_OF_0.1.0] BINARY OUT_DIR

With two binaries, it records a log without a snapshot that begins under the first.
"""

import os
import shutil
import socket
import subprocess
import sys
import tarfile
from pathlib import Path

from recorder import whole_log
from recorder.answers import record_answers, write_json
from recorder.cluster import NODE, ROOT, Cluster
from recorder.state import create_cluster, populate
from recorder.verbs import record_verbs

SCENARIO = Path(__file__).resolve().parent / "scenario"
NOBODY = 65534
BOOT_ID = "00000000-0000-4000-8000-000000000000"
NEXT_BINARY = ROOT / "next-runyard"
# What goes into stored.tar.gz.
COORDINATOR_FILES = ["server", "project", "state.backup", "ca.pem"]
RELEASE_FILES = [*COORDINATOR_FILES, "agent", "alice.token", "logins", "keys", "repository", "adopted", "checkouts"]


def pack(archive: Path, names: list[str]) -> None:
    def anonymize(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = ""
        member.mtime = int(member.mtime)
        return member

    with tarfile.open(archive, "w:gz") as tar:
        for name in names:
            tar.add(ROOT / name, name, filter=anonymize)


def record_whole_log(cluster: Cluster, out: Path) -> None:
    whole_log.populate(cluster, NEXT_BINARY)
    pack(out / "stored.tar.gz", COORDINATOR_FILES)
    whole_log.record_answers(cluster, out)


def record_release(cluster: Cluster, out: Path) -> None:
    write_json(out / "cli.json", record_verbs(cluster))
    create_cluster(cluster)
    populate(cluster)
    pack(out / "stored.tar.gz", RELEASE_FILES)
    record_answers(cluster, out)


def hide_host() -> None:
    """Replaces what the agent would report about this host. Affects only ROOT and the private namespaces."""
    socket.sethostname(NODE)
    (ROOT / "boot_id").write_text(f"{BOOT_ID}\n")
    boot_id = "/proc/sys/kernel/random/boot_id"
    subprocess.run(["mount", "--bind", ROOT / "boot_id", boot_id], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "ro", "none", "/sys/fs/cgroup"], check=True)

    (ROOT / "bin").mkdir()
    for engine in ("docker", "podman"):
        (ROOT / "bin" / engine).symlink_to("/bin/false")


def main() -> None:
    if len(sys.argv) not in (3, 4):
        sys.exit(__doc__)
    if os.getuid() != 0:
        sys.exit("run this as root: it creates namespaces, then records as `nobody`")
    if os.getpid() != 1:
        # The PID namespace also ends every process of the recording when the recorder exits.
        namespaces = ["--mount", "--uts", "--cgroup", "--pid", "--kill-child", "--mount-proc"]
        os.execvp("unshare", ["unshare", *namespaces, sys.executable, *sys.argv])
    *binaries, out = map(Path, sys.argv[1:])
    for path in (ROOT, out):
        if path.exists():
            sys.exit(f"{path} exists; remove it first")
    (ROOT / "home").mkdir(parents=True)
    (ROOT / "out").mkdir()
    for binary, copy in zip(binaries, (ROOT / "runyard", NEXT_BINARY)):
        shutil.copy(binary, copy)
    shutil.copytree(SCENARIO, ROOT / "project")
    for path in (ROOT, *ROOT.rglob("*")):
        os.chown(path, NOBODY, NOBODY)
    hide_host()
    if (child := os.fork()) == 0:
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)
        record = record_release if len(binaries) == 1 else record_whole_log
        record(Cluster(), ROOT / "out")
        return
    if os.waitpid(child, 0)[1] != 0:
        sys.exit(f"recording failed; the daemons' logs are in {ROOT}")
    shutil.copytree(ROOT / "out", out)
    print(f"recorded {out}; you can remove {ROOT}")


if __name__ == "__main__":
    main()
