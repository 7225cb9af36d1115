"""Reports the GPUs that CUDA shows, and copies data to each of them and back."""

import os

import gpu

visible = gpu.visible()
data = os.urandom(1 << 20)
for index, device in enumerate(visible):
    if gpu.DeviceMemory(len(data), index).round_trip(data) != data:
        raise SystemExit(f"{device} returned other data than it was given")
gpu.report(assigned=gpu.ASSIGNED, visible=visible)
