"""Saves data from a GPU and is killed while it holds the GPU. The next attempt loads the data again."""

import hashlib
import os
import signal
from pathlib import Path

import gpu

checkpoints = Path(os.environ["RUNYARD_CHECKPOINT_DIR"])
saved = checkpoints / "step-1" / "state.bin"
memory = gpu.DeviceMemory(1 << 20)

if saved.exists():
    gpu.report(restored=hashlib.sha256(memory.round_trip(saved.read_bytes())).hexdigest())
else:
    state = memory.round_trip(os.urandom(memory.size))
    # Renaming a step's directory into place marks the save as complete.
    (checkpoints / "tmp").mkdir(parents=True)
    (checkpoints / "tmp" / saved.name).write_bytes(state)
    (checkpoints / "tmp").rename(saved.parent)
    gpu.report(saved=hashlib.sha256(state).hexdigest())
    os.kill(os.getpid(), signal.SIGKILL)
