"""Reads `nvidia-smi`, and compares its values with Runyard's."""

from __future__ import annotations

import statistics
import subprocess
from collections.abc import Sequence
from typing import NamedTuple

from cluster import Document, Failed, NotChecked

# The memory that stages/load.py holds.
LOAD_MIB = 512


class Quantity(NamedTuple):
    name: str
    unit: str
    smi_field: str
    runyard_field: str
    #: Converts Runyard's value to `unit`.
    factor: float
    #: The two are not read at the same instant, so they may differ by the larger of these.
    tolerance: float
    relative_tolerance: float = 0


QUANTITIES = [
    Quantity("memory", "MiB", "memory.used", "memory_used_bytes", 1 / (1 << 20), 64),
    Quantity("utilization", "%", "utilization.gpu", "utilization_ratio", 100, 15),
    Quantity("temperature", "C", "temperature.gpu", "temperature_celsius", 1, 5),
    Quantity("power", "W", "power.draw", "power_watts", 1, 10, 0.2),
]


def query(fields: Sequence[str]) -> dict[str, dict[str, float]]:
    """Returns the fields of each GPU by its UUID, without those that it does not support."""
    command = ["nvidia-smi", f"--query-gpu={','.join(['uuid', *fields])}", "--format=csv,noheader,nounits"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    except FileNotFoundError:
        raise NotChecked("`nvidia-smi` is not on PATH; install it with the driver") from None
    except subprocess.TimeoutExpired:
        raise Failed("`nvidia-smi` did not answer within 60 s") from None
    if done.returncode != 0:
        raise Failed(f"`nvidia-smi` exited with {done.returncode}: {(done.stdout + done.stderr).strip()}")

    gpus: dict[str, dict[str, float]] = {}
    for line in done.stdout.splitlines():
        uuid, *cells = (cell.strip() for cell in line.split(","))
        if uuid.startswith("GPU-"):
            # An unsupported value is `N/A`, `[N/A]` or `[Not Supported]`.
            gpus[uuid] = {field: float(cell) for field, cell in zip(fields, cells) if cell.replace(".", "", 1).isdigit()}
    return gpus


def compare(samples: Sequence[Document], smi_samples: Sequence[dict[str, float]]) -> str:
    """Compares the medians of each quantity, and returns them. Raises unless all were compared, agree, and show the load."""
    agreeing, differing, unsupported = [], [], []
    for quantity in QUANTITIES:
        ours = [sample[quantity.runyard_field] * quantity.factor for sample in samples if quantity.runyard_field in sample]
        theirs = [sample[quantity.smi_field] for sample in smi_samples if quantity.smi_field in sample]
        if not theirs:
            unsupported.append(quantity.name)
            continue

        expected = statistics.median(theirs)
        found = statistics.median(ours) if ours else None
        text = f"{quantity.name} {'missing' if found is None else round(found)}/{expected:.0f} {quantity.unit}"
        if found is not None and abs(found - expected) <= max(quantity.tolerance, quantity.relative_tolerance * expected):
            agreeing.append(text)
        else:
            differing.append(text)

    if differing:
        raise Failed(f"Runyard/nvidia-smi differ: {', '.join(differing)}")
    summary = f"Runyard/nvidia-smi: {', '.join(agreeing) or 'nothing to compare'}"
    memory = [sample["memory.used"] for sample in smi_samples if "memory.used" in sample]
    if memory and statistics.median(memory) < LOAD_MIB:
        raise Failed(f"the stage holds {LOAD_MIB} MiB, but its GPU does not show that load\n{summary}")
    if unsupported:
        raise NotChecked(f"nvidia-smi has no {' or '.join(unsupported)} for this GPU\n{summary}")
    return summary
