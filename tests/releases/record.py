#!/usr/bin/env python3
"""Records what a release of Runyard stores and answers. See README.md in this folder.

Usage: record.py BINARY OUT_DIR
"""

import contextlib
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tarfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

# The recorded files contain this path, so it must say nothing about the machine.
ROOT = Path("/var/tmp/runyard-release")
SCENARIO = Path(__file__).resolve().parent / "scenario"
NODE = "node-1"
HOST = "127.0.0.1"
SECRET = "test-only-secret-value"
NOBODY = 65534
BOOT_ID = "00000000-0000-4000-8000-000000000000"
TIMEOUT_S = 60
# What goes into stored.tar.gz.
STORED = ["server", "agent", "project", "state.backup", "ca.pem", "alice.token"]

RUNS = ["churn-1", "churn-2", "churn-3", "fails-1", "fails-2", "waits-1"]
# Answers that follow from the stored state. The test compares their values.
STORED_QUERIES = [
    "audit -n 0",
    "nodes ls",
    f"nodes get {NODE}",
    "deploy ls",
    "deploy get churn",
    "ps -a",
    *(f"{verb} {run}" for run in RUNS for verb in ("describe", "why", "events")),
    *(f"{verb} {run}" for run in RUNS[:3] for verb in ("artifacts ls", "metrics", "gate show")),
    "logs churn-1/train",
    "logs fails-2/train",
    "metrics churn-2/train --gpu",
    "metrics diff churn-1 churn-2",
    "watch churn-2",
    "models ls",
    "models get churn",
    "why churn@champion",
    "nodes maintenance ls",
    "user ls",
    "token ls",
    "secrets ls",
    "quota ls",
    "whoami",
    "backup schedule",
    "backup ls",
    "backup inspect ../state.backup",
    "backup verify ../state.backup --key ../server/sealing.key --blobs ../server/blobs",
    "validate -f churn.yaml",
    "results check rows.csv",
    "describe missing-1",
    "describe padding-1 --project padding",
    "nodes upgrade status",
]
# Answers about the host, the binary or the present moment. The test compares their keys and types.
LIVE_QUERIES = [
    "version",
    "cluster status",
    "cert ls",
    "top",
    "cache ls",
    f"logs --system {NODE}",
    "config explain",
    "context ls",
    "explain RY0101",
    "plan -f churn.yaml",
    "doctor",
    f"doctor --node {NODE}",
]
LOGS = [
    "churn-1/prepare[0]",
    "churn-1/train",
    "churn-2/train",
    "churn-3/train",
    "fails-1/train",
    "fails-2/train",
    "waits-1/work",
]
ROUTES = [
    "/api/v1/status",
    "/api/v1/runs?all=true",
    "/api/v1/runs/churn-2",
    "/api/v1/nodes",
    f"/api/v1/nodes/{NODE}",
    "/api/v1/models",
    "/api/v1/models/churn",
    "/api/v1/deployments",
    "/api/v1/deployments/churn",
    "/api/v1/events",
]


def wait_for(what: str, condition: Callable[[], object]) -> None:
    """Polls until the condition is true."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(0.2)


def free_address() -> str:
    with socket.socket() as listener:
        listener.bind((HOST, 0))
        return f"{HOST}:{listener.getsockname()[1]}"


class Cluster:
    """A coordinator and an agent in ROOT."""

    def __init__(self) -> None:
        self.address = free_address()
        self.agent_metrics = free_address()
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        self.env = {"PATH": "/usr/bin:/bin", "HOME": str(ROOT / "home")}

    def call(self, command: str, stdin: str = "") -> subprocess.CompletedProcess[bytes]:
        env = {**self.env, "RUNYARD_ADDRESS": self.address}
        if (ROOT / "ca.pem").exists():
            env |= {"RUNYARD_CA": str(ROOT / "ca.pem"), "RUNYARD_TOKEN": self.token()}
        return subprocess.run(
            [ROOT / "runyard", *command.split()],
            cwd=ROOT / "project",
            env=env,
            input=stdin.encode(),
            capture_output=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def run(self, command: str, code: int = 0, stdin: str = "") -> bytes:
        """Returns the stdout of a command that must exit with `code`."""
        done = self.call(command, stdin)
        if done.returncode != code:
            output = (done.stdout + done.stderr).decode(errors="replace")
            raise RuntimeError(f"`{command}` exited with {done.returncode}:\n{output}")
        return done.stdout

    def json(self, command: str) -> Any:
        return json.loads(self.run(f"{command} -o json"))

    def answer(self, command: str) -> dict[str, Any]:
        """Returns the exit code and the JSON document, which is on stderr for an error."""
        done = self.call(f"{command} -o json")
        document = json.loads(done.stdout or done.stderr.splitlines()[-1])
        return {"command": command, "exit_code": done.returncode, "json": document}

    def token(self) -> str:
        return (ROOT / "server/admin.token").read_text().strip()

    def get(self, url: str) -> str:
        tls = ssl.create_default_context(cafile=ROOT / "ca.pem")
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
        opener.addheaders = [("Authorization", f"Bearer {self.token()}")]
        with opener.open(url, timeout=TIMEOUT_S) as response:
            return str(response.read().decode())

    def start(self, name: str, flags: str) -> None:
        with (ROOT / f"{name}.log").open("ab") as log:
            self.daemons[name] = subprocess.Popen(
                [ROOT / "runyard", name, "--dir", ROOT / name, *flags.split()],
                cwd=ROOT,
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def start_server(self) -> None:
        self.start("server", f"--listen {self.address} --peer-listen {HOST}:0")
        wait_for("the coordinator", (ROOT / "server/address.json").exists)

    def start_agent(self, flags: str = "") -> None:
        self.start(
            "agent",
            f"--node {NODE} --simulate-gpus 2 --cpus 4 --memory 4GB --label rack=a1 "
            f"--advertise {HOST} --gateway {HOST}:0 --metrics {self.agent_metrics} "
            f"--cache-age never {flags}",
        )

    def stop(self, name: str) -> None:
        if daemon := self.daemons.pop(name, None):
            daemon.terminate()
            daemon.wait(TIMEOUT_S)

    def power_off(self) -> None:
        """Stops the daemons and kills their workers, as a host's shutdown does."""
        self.stop("agent")
        self.stop("server")
        for pid in worker_pids():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def wait_state(self, run: str, state: str) -> None:
        self.run(f"watch {run} --wait-for {state}")


def worker_pids() -> list[int]:
    """Lists the processes of the recorder's PID namespace, except the recorder's own."""
    pids = [int(path.name) for path in Path("/proc").glob("[0-9]*")]
    return [pid for pid in pids if pid not in (1, os.getpid())]


def create_cluster(cluster: Cluster) -> None:
    created = cluster.json(f"server init --dir {ROOT}/server")
    (ROOT / "ca.pem").write_text(created["ca_pem"])
    cluster.start_server()
    join = cluster.json(f"token create agent {NODE}")["token"]
    cluster.start_agent(f"--join {join}@{cluster.address}")
    wait_for("the node", lambda: cluster.run("nodes ls -q"))
    cluster.run("secrets set API_KEY", stdin=SECRET)
    cluster.run("user set alice --role submitter --project default")
    (ROOT / "alice.token").write_text(cluster.json("token create user alice")["token"])
    cluster.run("quota set default --runs 50 --gpus 2 --stored 1GB")
    cluster.run(f"nodes label {NODE} disk=nvme")
    # One scheduled backup, and no more: later ones would change the answers as time passes.
    cluster.run("backup schedule --every 1s --keep 1")
    wait_for("a scheduled backup", lambda: cluster.json("backup ls")["items"])
    cluster.run("backup schedule --off")


def force_archive(cluster: Cluster) -> None:
    """Finishes more tasks than the state keeps, which moves the runs so far to the archive."""
    stage = {"run": "true", "if": "false", "matrix": {"axes": {"n": list(range(2700))}}}
    filler = {"version": 1, "name": "filler", "stages": {"a": stage, "b": stage}}
    cluster.run("run -f - -d --project filler", stdin=json.dumps(filler))
    cluster.wait_state("filler-1 --project filler", "ended")
    # The last run of a project is never archived.
    filler["stages"] = {"a": {"run": "true", "if": "false"}}
    cluster.run("run -f - -d --project filler", stdin=json.dumps(filler))
    wait_for("the archive", lambda: cluster.json("backup save ../scratch.backup")["runs"] <= 2)


def force_snapshot(cluster: Cluster) -> None:
    """Fills the raft log with runs that compress well until a snapshot is due, then deletes them."""
    stages = {f"s{n}": {"run": ": " + "x" * 60_000, "if": "false"} for n in range(12)}
    padding = json.dumps({"version": 1, "name": "padding", "stages": stages})
    runs: list[str] = []
    while not any((ROOT / "server").glob("**/*.snap")):
        if len(runs) == 30:
            raise RuntimeError("the coordinator takes no snapshot")
        runs.append(cluster.run("run -f - -d --project padding", stdin=padding).decode().strip())
        cluster.wait_state(f"{runs[-1]} --project padding", "ended")
    cluster.run(f"rm --yes --project padding {' '.join(runs)}")


def start_waiting_run(cluster: Cluster, project: str) -> Path:
    """Starts waits.yaml and returns the stage's working directory."""
    cluster.run(f"run -f waits.yaml -d --project {project}")
    cluster.wait_state(f"waits-1 --project {project}", "running")

    def workspaces() -> list[str]:
        # Unlike `glob`, `os.walk` tolerates folders that the agent renames meanwhile.
        return [folder for folder, _, files in os.walk(ROOT / "agent") if "waiting" in files]

    wait_for("the stage", workspaces)
    return Path(workspaces()[0])


def populate(cluster: Cluster) -> None:
    """Creates the state: first what is archived, then what the snapshot has, then log entries."""
    cluster.run("run -f churn.yaml --wait")
    cluster.run("run -f fails.yaml --wait", code=1)
    cluster.run("run -f churn.yaml -p quality=90 --wait")
    force_archive(cluster)

    cluster.run("run -f fails.yaml --wait", code=1)
    cluster.run("models alias churn@baseline 1")
    force_snapshot(cluster)

    cluster.run("run -f churn.yaml -p quality=40 --wait", code=7)
    workspace = start_waiting_run(cluster, "default")
    cluster.run("cancel waits-1 --reason superseded")
    cluster.wait_state("waits-1", "cancelled")
    wait_for("the cleanup", lambda: not (workspace / "waiting").exists())
    cluster.run(f"nodes maintenance {NODE} --at 2200-01-01T00:00:00Z --for 1h --reason firmware")
    cluster.run("user set bob --role viewer --all-projects")
    cluster.run(f"token revoke --yes {cluster.json('token create user bob')['id']}")
    cluster.run("backup save ../state.backup")

    # One stage ends while the agent is down, so its log and result exist only in the shim's files.
    workspace = start_waiting_run(cluster, "in-flight")
    cluster.stop("agent")
    (workspace / "go").touch()
    status = next((ROOT / "agent/workers").glob("*waits-1*")) / "status"
    wait_for("the shim to record the exit", status.exists)
    cluster.power_off()


def pack(archive: Path) -> None:
    def anonymize(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = ""
        member.mtime = int(member.mtime)
        return member

    with tarfile.open(archive, "w:gz") as tar:
        for name in STORED:
            tar.add(ROOT / name, name, filter=anonymize)


def parse_argument(header: str, description: str) -> dict[str, Any]:
    """Parses one entry of `--help`. Defaults that are described in words are left out."""
    text = " ".join(description.split())
    argument: dict[str, Any] = {}
    if flag := re.match(r"(?:(-\w), )?(--[\w-]+)(.*)", header):
        argument = {"long": flag[2], "short": flag[1], "takes_value": "<" in flag[3]}
    else:
        argument = {"positional": header}
    default = re.search(r"\[default: ([^\s\]]+)\]", text)
    env = re.search(r"\[env: ([^\]]+)\]", text)
    inline = re.search(r"\[possible values: ([^\]]+)\]", text)
    listed = re.findall(r"^ +- ([^\s:]+)", description, re.MULTILINE)
    argument["default"] = default and default[1]
    argument["env"] = env and env[1].split(", ")
    argument["values"] = inline[1].split(", ") if inline else listed
    return {key: value for key, value in argument.items() if value}


def record_verbs(cluster: Cluster, verb: str = "") -> list[dict[str, Any]]:
    """Returns a verb and all verbs below it. Global flags are listed once, at the top."""
    page = cluster.run(f"{verb} --help").decode()
    sections = dict(re.findall(r"^(\w[\w ]*):\n((?:(?: .*)?\n)+)", page, re.MULTILINE))
    arguments = [
        parse_argument(header.strip(), description)
        for title, body in sections.items()
        if title != "Commands" and not (verb and title == "Global options")
        for header, description in re.findall(r"^( {2,6}[-<\[].*)\n((?:(?: {10}.*)?\n)*)", body, re.MULTILINE)
        if "--help" not in header
    ]
    usage = page.split("Usage: ")[1].splitlines()[0]
    verbs = [{"verb": verb, "required_flags": re.findall(r" (--[\w-]+)", usage), "arguments": arguments}]
    # The top-level page groups its verbs under several headings.
    listed = sections.get("Commands", "") if verb else "".join(sections.values())
    for name, summary in re.findall(r"^  ([a-z]\S*)(.*(?:\n   .*)*)", listed, re.MULTILINE):
        below = record_verbs(cluster, f"{verb} {name}".strip())
        if aliases := re.search(r"\[alias(?:es)?: ([^\]]+)\]", " ".join(summary.split())):
            below[0]["aliases"] = aliases[1].split(", ")
        verbs += below
    return verbs


def metric_families(exposition: str) -> dict[str, Any]:
    """Returns the type and the label names of each family in Prometheus' text format."""
    families: dict[str, Any] = {}
    family: dict[str, Any] = {}
    for line in exposition.splitlines():
        if line.startswith("# TYPE "):
            _, _, name, kind = line.split()
            family = families[name] = {"type": kind, "labels": []}
        elif not line.startswith("#"):
            family["labels"] = sorted({*family["labels"], *re.findall(r'[{,](\w+)="', line)})
    return families


def shape(values: list[Any]) -> Any:
    """Merges JSON values into one that has all their keys, with type names in place of scalars."""
    first = values[0]
    if isinstance(first, dict):
        keys = sorted({key for value in values for key in value})
        return {key: shape([value[key] for value in values if key in value]) for key in keys}
    if isinstance(first, list):
        items = [item for value in values for item in value]
        return [shape(items)] if items else []
    return {str: "string", bool: "boolean", int: "number", float: "number"}.get(type(first), "null")


def record_answers(cluster: Cluster, out: Path) -> None:
    """Opens the stored directories again and takes the same steps as the test."""
    cluster.start_server()
    write_json(out / "answers.json", [cluster.answer(query) for query in STORED_QUERIES])
    for task in LOGS:
        path = out / "logs" / task
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(cluster.run(f"logs {task} --raw"))
    for run in RUNS[:3]:
        cluster.run(f"artifacts get {run} --into {out}/outputs/{run}")

    cluster.start_agent()
    cluster.wait_state("waits-1 --project in-flight", "succeeded")
    probe = cluster.run("run -f probe.yaml -d").decode().strip()
    cluster.wait_state(probe, "succeeded")
    (out / "probe.txt").write_bytes(cluster.run(f"logs {probe}/probe --raw"))
    wait_for("the replica", lambda: '"ready": true' in json.dumps(cluster.json("deploy get churn")))
    base = f"https://{cluster.address}"
    shapes = {query: shape([cluster.answer(query)["json"]]) for query in LIVE_QUERIES}
    shapes |= {path: shape([json.loads(cluster.get(base + path))]) for path in ROUTES}
    write_json(out / "shapes.json", shapes)
    metrics = {
        "coordinator": metric_families(cluster.get(f"{base}/metrics?names=dcgm")),
        "agent": metric_families(cluster.get(f"http://{cluster.agent_metrics}/metrics?names=dcgm")),
    }
    write_json(out / "metrics.json", metrics)


def write_json(path: Path, value: object) -> None:
    path.write_text(json.dumps(value, indent=1, ensure_ascii=False) + "\n")


def record() -> None:
    cluster = Cluster()
    out = ROOT / "out"
    out.mkdir()
    write_json(out / "cli.json", record_verbs(cluster))
    create_cluster(cluster)
    populate(cluster)
    pack(out / "stored.tar.gz")
    record_answers(cluster, out)


def hide_host() -> None:
    """Replaces what the agent would report about this host. Affects only the private namespaces."""
    socket.sethostname(NODE)
    (ROOT / "boot_id").write_text(f"{BOOT_ID}\n")
    boot_id = "/proc/sys/kernel/random/boot_id"
    subprocess.run(["mount", "--bind", ROOT / "boot_id", boot_id], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "ro", "none", "/sys/fs/cgroup"], check=True)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    if os.getuid() != 0:
        sys.exit("run this as root: it creates namespaces, then records as `nobody`")
    if os.getpid() != 1:
        # The PID namespace also ends every process of the recording when the recorder exits.
        namespaces = ["--mount", "--uts", "--cgroup", "--pid", "--kill-child", "--mount-proc"]
        os.execvp("unshare", ["unshare", *namespaces, sys.executable, *sys.argv])
    binary, out = Path(sys.argv[1]), Path(sys.argv[2])
    for path in (ROOT, out):
        if path.exists():
            sys.exit(f"{path} exists; remove it first")
    (ROOT / "home").mkdir(parents=True)
    shutil.copy(binary, ROOT / "runyard")
    shutil.copytree(SCENARIO, ROOT / "project")
    for path in (ROOT, *ROOT.rglob("*")):
        os.chown(path, NOBODY, NOBODY)
    hide_host()
    if (child := os.fork()) == 0:
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)
        record()
        return
    if os.waitpid(child, 0)[1] != 0:
        sys.exit(f"recording failed; the daemons' logs are in {ROOT}")
    shutil.copytree(ROOT / "out", out)
    print(f"recorded {out}; you can remove {ROOT}")


if __name__ == "__main__":
    main()
