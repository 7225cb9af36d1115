"""Tries what vLLM needs of a stage, without vLLM."""

import importlib.util
import os
import shutil
import socket
import tempfile
import uuid
from multiprocessing import shared_memory

import gpu
import nvml

path = f"{tempfile.gettempdir()}/{uuid.uuid4()}"
try:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
except OSError as error:
    raise SystemExit(f"cannot make a socket in TMPDIR, whose path has {len(tempfile.gettempdir())} bytes: {error}") from None
os.unlink(path)

# More than the 64 MiB that a container has by default.
memory = shared_memory.SharedMemory(create=True, size=160 << 20)
try:
    with open(f"/dev/shm/{memory.name}", "r+b") as file:
        os.posix_fallocate(file.fileno(), 0, memory.size)
finally:
    memory.close()
    memory.unlink()

if not gpu.IS_SIMULATED:
    # vLLM computes on CUDA's device, but asks NVML about the GPU with the variable's number.
    number, listed, visible = os.environ["CUDA_VISIBLE_DEVICES"], nvml.listed(), gpu.visible()
    if not number.isdigit():
        raise SystemExit(f"CUDA_VISIBLE_DEVICES is {number}, but many releases of vLLM need a number")
    if listed[int(number) : int(number) + 1] != visible:
        raise SystemExit(f"CUDA_VISIBLE_DEVICES={number} is {visible} for CUDA, but NVML numbers the GPUs {listed}")

has_compiler = any(map(shutil.which, (os.environ.get("CC", "gcc"), "clang")))
gpu.report(is_installed=importlib.util.find_spec("vllm") is not None, has_compiler=has_compiler)
