"""Holds a GPU and leaves it idle, until the run is cancelled."""

import signal

import gpu

memory = gpu.DeviceMemory(1 << 20)
gpu.report(device=gpu.ASSIGNED[0])
signal.pause()
