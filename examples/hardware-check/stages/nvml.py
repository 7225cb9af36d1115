"""Opens every GPU that NVML counts. NCCL does that when it starts, and fails if it cannot."""

from __future__ import annotations

import ctypes

import gpu


def listed() -> list[str]:
    """Returns the UUIDs of the GPUs that NVML shows to this process, by their index."""
    library = ctypes.CDLL("libnvidia-ml.so.1")

    def call(function: str, *arguments: object, subject: str = "") -> None:
        if code := getattr(library, function)(*arguments):
            raise SystemExit(f"{function} failed with error {code}{subject}")

    count, handle, uuid = ctypes.c_uint(), ctypes.c_void_p(), ctypes.create_string_buffer(96)
    call("nvmlInit_v2")
    call("nvmlDeviceGetCount_v2", ctypes.byref(count))
    uuids = []
    for index in range(count.value):
        subject = f": NVML counts {count.value} GPUs, but cannot open number {index}"
        call("nvmlDeviceGetHandleByIndex_v2", index, ctypes.byref(handle), subject=subject)
        call("nvmlDeviceGetUUID", handle, uuid, len(uuid), subject=subject)
        uuids.append(uuid.value.decode())
    return uuids


if __name__ == "__main__" and not gpu.IS_SIMULATED:
    gpu.report(listed=listed())
