"""Reports the GPUs that CUDA shows, and copies data to each of them and back."""

import os
import subprocess
import sys

import gpu

visible = gpu.visible()
data = os.urandom(1 << 20)
for index, device in enumerate(visible):
    # A GPU that the stage was not given may be in use.
    if device in gpu.ASSIGNED and gpu.DeviceMemory(len(data), index).round_trip(data) != data:
        raise SystemExit(f"{device} returned other data than it was given")

# Many programs overwrite the variable. Listing the GPUs creates no context on them.
variable = os.environ.pop("CUDA_VISIBLE_DEVICES", "")
reachable = subprocess.check_output([sys.executable, "-c", "import gpu; print(*gpu.visible())"], text=True).split()
gpu.report(assigned=gpu.ASSIGNED, visible=visible, reachable=reachable, variable=variable)
