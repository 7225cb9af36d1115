"""The checks. Each returns what it found, or raises `Failed` or `NotChecked`."""

from __future__ import annotations

import hashlib
import json
import os
import ssl
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

import telemetry
from cluster import Cluster, Document, Failed, NotChecked

DEFAULT_IMAGE = "docker.io/library/python:3.12-slim"
TELEMETRY_SAMPLES = 8
# The load's first seconds are left out, while the clocks and the power rise.
SETTLE_MS = 3_000


@dataclass
class Checks:
    cluster: Cluster
    image: str | None
    venv: str | None
    is_workstation: bool
    #: The lines above the report's table.
    facts: dict[str, str]

    def gpus(self) -> list[Document]:
        """Returns the GPUs that a stage can get now."""
        devices = self.cluster.node()["devices"]
        usable = [device for device in devices if not obstacle(device)]
        if not usable:
            raise NotChecked("; ".join(filter(None, map(obstacle, devices))) or "the agent found no GPU; the row `doctor` may say why")
        return usable

    @contextmanager
    def first_gpu_taken(self) -> Iterator[None]:
        """Keeps stages off the node's first GPU if another is free. On the first, number 0 is right even if hiding does not renumber."""
        free = [gpu["uuid"] for gpu in self.gpus()]
        first = self.cluster.node()["devices"][0]["uuid"]
        if first not in free or len(free) == 1:
            yield
            return

        with ExitStack() as kept:
            # The scheduler may give out other GPUs before the first. Those are held only until it does.
            with ExitStack() as others:
                for _ in free:
                    holder = others.enter_context(ExitStack())
                    run = holder.enter_context(self.cluster.stage("hold", 1, run="python3 hold.py"))
                    if self.cluster.first_report(run)["device"] == first:
                        kept.push(holder.pop_all())
                        break
            yield

    def require_second_gpu(self) -> None:
        if all(gpu["uuid"] == self.cluster.node()["devices"][0]["uuid"] for gpu in self.gpus()):
            raise NotChecked("it takes a free GPU other than the first")

    def pytorch(self) -> Document | str:
        """Returns the `python:` of a stage that needs PyTorch."""
        if self.venv:
            return {"venv": self.venv}
        if self.cluster.is_simulated:
            raise NotChecked("PyTorch is not downloaded for simulated GPUs; name an environment with --venv")
        # PyPI's later releases of PyTorch need a driver for CUDA 13.
        torch = "torch<2.11" if self.gpus()[0]["cuda"].startswith("12.") else "torch"
        (self.cluster.work / "requirements.txt").write_text(f"{torch}\nnumpy\n")
        return "requirements.txt"

    def doctor(self) -> str:
        # It exits with an error if a check fails.
        done = self.cluster.call("--output=json", "doctor", f"--node={self.cluster.node_name}")
        checks = json.loads(done.stdout or "{}").get("items")
        if not checks:
            raise NotChecked(done.stderr.strip())
        findings = [f"{check['name']}: {check['found']}; {check['remedy']}" for check in checks if check["state"] != "ok"]
        if done.returncode != 0:
            raise Failed("\n".join(findings))
        return "\n".join([f"{len(checks)} checks, of which {len(findings)} warn", *findings])

    def stage_user(self) -> str:
        with self.cluster.stage("host", 0, run="python3 host.py") as run:
            try:
                self.cluster.finish(run)
            finally:
                report = self.cluster.reports(run)
                self.facts["system"] = report.get("system", "unknown")
        user = report["user"] if report["user"] in ("root", "runyard-stage") else "an ordinary user"
        return f"stages run as {user}, who can write to the home, temporary and cache directories"

    def devices(self) -> str:
        devices = self.cluster.node()["devices"]
        if faults := [obstacle(device) for device in devices if device["health"] != "ok"]:
            raise Failed("\n".join(faults))

        counts = sorted({0, 1, len(self.gpus())})
        for count in counts:
            expect_own_gpus(self.cluster.run("devices", count, run="python3 devices.py"), count)
        summary = f"stages with {', '.join(map(str, counts))} GPUs saw exactly their own"
        if gaps := list(filter(None, map(obstacle, devices))):
            raise NotChecked("\n".join([*gaps, summary]))
        return summary

    def second_gpu(self) -> str:
        self.require_second_gpu()
        with self.first_gpu_taken():
            report = self.cluster.run("second-gpu", 1, run="python3 devices.py")
        expect_own_gpus(report, 1)
        others = "the others are hidden" if report["reachable"] == report["assigned"] else "the others are not hidden, so do not overwrite that variable"
        return f"while the first GPU was taken, a stage got {report['assigned'][0]} as CUDA_VISIBLE_DEVICES={report['variable']}; {others}"

    def ad_hoc(self) -> str:
        if self.cluster.node()["taints"]:
            raise NotChecked("the node has a taint, which a command cannot tolerate")
        # Only the workstation takes an environment by its path.
        python = [f"--python={self.venv}"] if self.venv and self.is_workstation else []
        flags = ["--gpus=1", "--cpus=0.25", f"--env=SIMULATED={str(self.cluster.is_simulated).lower()}", *python]
        with self.first_gpu_taken():
            # A command has normal priority, so it would preempt low work if nothing were free.
            self.require_room()
            with self.cluster.submit(*flags, "--", "python3", "devices.py") as run:
                report = self.cluster.finish(run)
        expect_own_gpus(report, 1)
        if self.cluster.attempts(run)[-1]["workers"][0]["node"] != self.cluster.node_name:
            raise NotChecked("a command cannot select a node, and this one succeeded on another")
        return "`run --gpus 1 -- COMMAND` saw exactly its GPU"

    def require_room(self) -> None:
        self.gpus()
        node = self.cluster.node()
        if node["cpu_milli"] - node["cpu_milli_used"] < 250:
            raise NotChecked("other work holds all of the node's CPUs")

    def data_loader(self) -> str:
        self.gpus()
        report = self.cluster.run("data-loader", 1, may_download=True, run="python loader.py", python=self.pytorch())
        return f"two workers loaded {report['batches']} batches, and a model trained on them"

    def vllm(self) -> str:
        python: Document = {"python": {"venv": self.venv}} if self.venv else {}
        with self.first_gpu_taken():
            needs = self.cluster.run("vllm-needs", 1, run="python3 vllm_needs.py", **python)
            if needs["is_installed"] and not self.cluster.is_simulated:
                report = self.cluster.run("vllm", 1, may_download=True, run="python3 vllm_generate.py", **python)
                return f"vLLM generated {report['tokens']} tokens"
        compiler = "" if needs["has_compiler"] else "; its Triton kernels also need a C compiler, which the node lacks"
        raise NotChecked(f"vLLM itself did not run (name an environment that has it with --venv), but its socket, shared memory and GPU numbers work{compiler}")

    def telemetry(self) -> str:
        gpus = self.gpus()
        if self.cluster.is_simulated:
            raise NotChecked("nvidia-smi does not know simulated GPUs")
        fields = [quantity.smi_field for quantity in telemetry.QUANTITIES]
        if gpus[0]["uuid"] not in telemetry.query(fields):
            raise NotChecked("this host's nvidia-smi does not list the node's GPUs; run the check on the node")

        with self.cluster.stage("load", 1, run="python3 load.py") as run:
            self.cluster.first_report(run)
            samples: dict[int, Document] = {}
            smi_samples: list[dict[str, float]] = []
            settled_ms = 1000 * time.time() + SETTLE_MS

            def read_both() -> bool:
                self.cluster.has_ended(run)
                for series in self.cluster.json("metrics", "--gpu", run)["devices"]:
                    latest = series["samples"][-1]
                    if latest["at_ms"] >= settled_ms and latest["at_ms"] not in samples:
                        samples[latest["at_ms"]] = latest
                        smi_samples.append(telemetry.query(fields).get(series["device"], {}))
                return len(samples) >= TELEMETRY_SAMPLES

            self.cluster.wait_for(f"{TELEMETRY_SAMPLES} samples of the GPU", read_both)
        return telemetry.compare(list(samples.values()), smi_samples)

    def container(self) -> str:
        self.gpus()
        engine = self.cluster.node()["isolation"].partition("; containers: ")[2]
        if not engine.startswith(("podman", "docker")):
            raise NotChecked(f"no container engine ({engine}); install Podman or Docker, and the NVIDIA Container Toolkit")
        if self.cluster.is_simulated and not self.image:
            raise NotChecked("no image is downloaded for simulated GPUs; name one with --image")

        image = self.image or DEFAULT_IMAGE
        script = "if command -v python3; then python3 devices.py; fi"
        with self.first_gpu_taken():
            report = self.cluster.run("container", 1, image=image, run=script)
        if not report:
            raise NotChecked(f"{image} has no python3; name another with --image")
        expect_own_gpus(report, 1)
        return f"a container saw exactly its GPU ({engine.partition(',')[0]})"

    def all_reduce(self) -> str:
        count = len(self.gpus())
        summary = self.sum_over(count)
        if count == 1:
            raise NotChecked(f"it takes two free GPUs; {summary}")
        return summary

    def nccl_hidden(self) -> str:
        self.require_second_gpu()
        with self.first_gpu_taken():
            count = len(self.gpus())
            # NCCL would report the same fault only as a system error.
            self.cluster.run("nvml", count, run="python3 nvml.py")
            return f"while the first GPU was taken (`second-gpu` says whether it is hidden), {self.sum_over(count)}"

    def sum_over(self, count: int) -> str:
        report = self.cluster.run("all-reduce", count, may_download=True, run="python all_reduce.py", python=self.pytorch(), launch="torchrun")
        if report["ranks"] != count:
            raise Failed(f"{count} GPUs had {report['ranks']} ranks")
        return f"{report['backend']} summed {report['megabytes']:.1f} MB over {count} rank(s) in {1000 * report['seconds']:.0f} ms"

    def resume(self) -> str:
        self.gpus()
        retry = {"max": 1, "backoff": "1s"}
        with self.cluster.stage("resume", 1, run="python3 resume.py", checkpoint="checkpoints", retry=retry) as run:
            self.cluster.finish(run)
            first, second = (self.cluster.reports(run, f"--attempt={attempt}") for attempt in (1, 2))
        if "saved" not in first or first["saved"] != second.get("restored"):
            raise Failed(f"the first attempt reported {first}, and the second {second}")
        return "a killed stage got a GPU again, and its checkpoint"

    def serve(self) -> str:
        # A replica would preempt low work too.
        self.require_room()
        name, weights, model = self.cluster.unique_name, os.urandom(1 << 20), self.cluster.directory / "model"
        model.mkdir()
        (model / "weights.bin").write_bytes(weights)
        ready = {"path": "/", "within": f"{self.cluster.timeout:.0f}s"}
        deploy = {"name": name, "model": f"{name}@1", "run": "python3 serve.py", "ready": ready, "drain": "1s"}

        with ExitStack() as stack:
            self.cluster.json("models", "add", name, str(model))
            stack.callback(self.cluster.clean_up, "models", "rm", f"{name}@1", "--yes")
            stack.callback(self.remove_deployment, name)
            with self.cluster.stage("serve", 1, deploy=deploy) as run:
                self.cluster.finish(run, 2 * self.cluster.timeout)
            urls = self.cluster.json("deploy", "get", name)["addresses"]
            if not urls:
                raise NotChecked("a server started on its GPU, but no node has a gateway")
            answer = self.cluster.wait_for("an answer through a gateway", lambda: next(filter(None, map(self.request, urls)), None))
        if answer != hashlib.sha256(weights).hexdigest():
            raise Failed(f"the server's answer is not the digest of the model: {answer[:200]}")
        return "a server answered from its GPU through the gateway, and freed the GPU"

    def remove_deployment(self, name: str) -> None:
        self.cluster.clean_up("deploy", "rm", name, "--yes")
        self.cluster.wait_for("the server's GPU to be free", lambda: not any(name in gpu["held_by"] for gpu in self.cluster.node()["devices"]))

    def request(self, url: str) -> str | None:
        # The gateway may have a certificate from the cluster.
        trust = ssl.create_default_context()
        trust.load_verify_locations(cadata=self.cluster.text("cert", "ca"))
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=trust))
        try:
            with without_proxy.open(url, timeout=30) as response:
                return str(response.read().decode(errors="replace"))
        except OSError:
            return None


def obstacle(device: Document) -> str:
    """Returns why the checks cannot use a device, or nothing."""
    if device["health"] != "ok":
        return f"GPU {device['index']}: {device['health']}"
    if device["divided"] or device["slice_of"]:
        return f"GPU {device['index']} is in MIG mode, which these checks do not cover"
    # The report does not name other people's work.
    return f"GPU {device['index']} is in use" if device["busy"] or device["held_by"] else ""


def expect_own_gpus(report: Document, count: int) -> None:
    if len(report["assigned"]) != count or sorted(report["visible"]) != sorted(report["assigned"]):
        raise Failed(f"a stage asked for {count} GPUs and was given {report['assigned']}, but CUDA shows it {report['visible']}")
