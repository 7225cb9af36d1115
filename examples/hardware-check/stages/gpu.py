"""What the stages share: CUDA's driver API through ctypes, so that they need no toolkit, and their reports."""

from __future__ import annotations

import ctypes
import json
import os
import uuid

# The UUIDs of the GPUs that Runyard gave to this stage.
ASSIGNED = [device for device in os.environ.get("RUNYARD_DEVICES", "").split(",") if device]
IS_SIMULATED = os.environ.get("SIMULATED") == "true"
CUDA_ERROR_NO_DEVICE = 100


def report(**values: object) -> None:
    """Prints a line that check.py reads from the log."""
    print(f"REPORT {json.dumps(values)}\n", end="", flush=True)


class Cuda:
    def __init__(self) -> None:
        self.library = ctypes.CDLL("libcuda.so.1")
        self.count = ctypes.c_int(0)
        code = self.library.cuInit(0)
        if code != CUDA_ERROR_NO_DEVICE:
            self.check("cuInit", code)
            self.call("cuDeviceGetCount", ctypes.byref(self.count))

    def call(self, function: str, *arguments: object) -> None:
        self.check(function, getattr(self.library, function)(*arguments))

    def check(self, function: str, code: int) -> None:
        if code != 0:
            name = ctypes.c_char_p()
            self.library.cuGetErrorName(code, ctypes.byref(name))
            raise SystemExit(f"{function} failed with {(name.value or b'an unknown error').decode()} ({code})")

    def device(self, index: int) -> ctypes.c_int:
        device = ctypes.c_int()
        self.call("cuDeviceGet", ctypes.byref(device), index)
        return device

    def uuid(self, index: int) -> str:
        raw = ctypes.create_string_buffer(16)
        self.call("cuDeviceGetUuid", raw, self.device(index))
        return f"GPU-{uuid.UUID(bytes=raw.raw)}"


def visible() -> list[str]:
    """Returns the UUIDs of the GPUs that CUDA shows to this process."""
    if IS_SIMULATED:
        return ASSIGNED
    cuda = Cuda()
    return [cuda.uuid(index) for index in range(cuda.count.value)]


class DeviceMemory:
    """A buffer on a GPU, for use by the thread that made it. For a simulated GPU, it is in the host's memory."""

    def __init__(self, size: int, index: int = 0) -> None:
        self.size = size
        self.cuda = None if IS_SIMULATED else Cuda()
        self.address = ctypes.c_uint64()
        if self.cuda:
            context = ctypes.c_void_p()
            self.cuda.call("cuDevicePrimaryCtxRetain", ctypes.byref(context), self.cuda.device(index))
            self.cuda.call("cuCtxSetCurrent", context)
            self.cuda.call("cuMemAlloc_v2", ctypes.byref(self.address), ctypes.c_size_t(size))

    def round_trip(self, data: bytes) -> bytes:
        """Copies data to the GPU, and returns what is read back."""
        if len(data) > self.size:
            raise ValueError(f"{len(data)} bytes do not fit into {self.size}")
        if not self.cuda:
            return data
        back, size = ctypes.create_string_buffer(len(data)), ctypes.c_size_t(len(data))
        self.cuda.call("cuMemcpyHtoD_v2", self.address, data, size)
        self.cuda.call("cuMemcpyDtoH_v2", back, self.address, size)
        return back.raw

    def fill(self) -> None:
        """Overwrites the buffer, as a load."""
        if self.cuda:
            self.cuda.call("cuMemsetD32_v2", self.address, 7, ctypes.c_size_t(self.size // 4))
            self.cuda.call("cuCtxSynchronize")
