"""The checks. Each returns what it found, or raises `Failed` or `NotChecked`."""

from __future__ import annotations

import hashlib
import os
import time
import urllib.request
from contextlib import suppress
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

    def gpus(self) -> list[Document]:
        """Returns the GPUs that a stage can get."""
        devices = self.cluster.node()["devices"]
        usable = [device for device in devices if not obstacle(device)]
        if not usable:
            raise NotChecked("; ".join(filter(None, map(obstacle, devices))) or "the agent found no GPU; `runyard doctor` may say why")
        return usable

    def devices(self) -> str:
        devices = self.cluster.node()["devices"]
        unlisted = ""
        if not self.cluster.is_simulated:
            try:
                listed, found = set(telemetry.query()), {device["slice_of"] or device["uuid"] for device in devices}
                if listed != found:
                    raise Failed(f"nvidia-smi lists {sorted(listed)}, but the agent found {sorted(found)}")
            except NotChecked as error:
                unlisted = str(error)
        if faults := [obstacle(device) for device in devices if device["health"] != "ok"]:
            raise Failed("\n".join(faults))

        gpus = self.gpus()
        counts = sorted({0, 1, len(gpus)})
        for count in counts:
            expect_own_gpus(self.cluster.run("devices", count, run="python3 devices.py"), count)

        models = ", ".join(sorted({gpu["model"] for gpu in gpus}))
        summary = f"stages with {', '.join(map(str, counts))} GPUs saw exactly their own ({models}, driver {gpus[0]['driver'] or 'none'})"
        if gaps := list(filter(None, [unlisted, *map(obstacle, devices)])):
            raise NotChecked("\n".join([*gaps, summary]))
        return summary

    def telemetry(self) -> str:
        self.gpus()
        if self.cluster.is_simulated:
            raise NotChecked("nvidia-smi does not know simulated GPUs")
        fields = [quantity.smi_field for quantity in telemetry.QUANTITIES]
        telemetry.query(fields)

        with self.cluster.stage("load", 1, run="python3 load.py") as run:
            self.cluster.wait_for("the load to start", lambda: self.cluster.has_ended(run) or self.cluster.reports(run))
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
        report = self.cluster.run("container", 1, image=image, run=script)
        if not report:
            raise NotChecked(f"{image} has no python3; name another with --image")
        expect_own_gpus(report, 1)
        return f"a container saw exactly its GPU ({engine.partition(',')[0]})"

    def all_reduce(self) -> str:
        gpus = self.gpus()
        count = len(gpus)
        if self.cluster.is_simulated and not self.venv:
            raise NotChecked("PyTorch is not downloaded for simulated GPUs; name an environment with --venv")

        # PyPI's later releases of PyTorch need a driver for CUDA 13.
        torch = "torch<2.11" if gpus[0]["cuda"].startswith("12.") else "torch"
        (self.cluster.work / "requirements.txt").write_text(f"{torch}\nnumpy\n")
        python = {"venv": self.venv} if self.venv else "requirements.txt"
        with self.cluster.stage("all-reduce", count, run="python all_reduce.py", python=python, launch="torchrun") as run:
            # PyTorch is a download of some gigabytes.
            self.cluster.finish(run, 3 * self.cluster.timeout)
            report = self.cluster.reports(run)
        if report["ranks"] != count:
            raise Failed(f"{count} GPUs had {report['ranks']} ranks")
        if count == 1:
            raise NotChecked(f"it takes two GPUs; PyTorch and {report['backend']} ran on the one")
        return f"{report['backend']} summed {report['megabytes']:.1f} MB over {count} ranks in {1000 * report['seconds']:.0f} ms"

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
        self.gpus()
        weights, model = os.urandom(1 << 20), self.cluster.directory / "model"
        model.mkdir()
        (model / "weights.bin").write_bytes(weights)
        self.cluster.json("models", "add", "check", str(model), "--alias=champion")

        ready = {"path": "/", "within": f"{self.cluster.timeout:.0f}s"}
        deploy = {"name": "check", "model": "check@champion", "run": "python3 serve.py", "ready": ready, "drain": "1s"}
        try:
            with self.cluster.stage("serve", 1, deploy=deploy) as run:
                self.cluster.finish(run, 2 * self.cluster.timeout)
            answer = self.cluster.wait_for("an answer through the gateway", self.request)
        finally:
            with suppress(Failed):
                self.cluster.json("deploy", "rm", "check", "--yes")
        if answer != hashlib.sha256(weights).hexdigest():
            raise Failed(f"the server's answer is not the digest of the model: {answer[:200]}")

        self.cluster.wait_for("the server's GPU to be free", lambda: not any(gpu["held_by"] for gpu in self.cluster.node()["devices"]))
        return "a server answered from its GPU through the gateway, and freed the GPU"

    def request(self) -> str | None:
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with without_proxy.open(f"http://{self.cluster.gateway}/check/", timeout=30) as response:
                return str(response.read().decode(errors="replace"))
        except OSError:
            return None


def obstacle(device: Document) -> str:
    """Returns why the checks cannot use a device, or nothing."""
    if device["health"] != "ok":
        return f"GPU {device['index']}: {device['health']}"
    if device["divided"] or device["slice_of"]:
        return f"GPU {device['index']} is in MIG mode, which these checks do not cover"
    return f"GPU {device['index']} is in use ({device['busy']}); stop that program" if device["busy"] else ""


def expect_own_gpus(report: Document, count: int) -> None:
    if len(report["assigned"]) != count or sorted(report["visible"]) != sorted(report["assigned"]):
        raise Failed(f"a stage asked for {count} GPUs and was given {report['assigned']}, but CUDA shows it {report['visible']}")
