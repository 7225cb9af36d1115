"""Holds 512 MiB of a GPU and keeps it busy, until the run is cancelled."""

import time

import gpu

memory = gpu.DeviceMemory(512 << 20)
gpu.report(device=gpu.ASSIGNED[0])
while True:
    for _ in range(100):
        memory.fill()
    time.sleep(0.001)
