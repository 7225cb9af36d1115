"""Sums a tensor over all ranks with NCCL, or with gloo if the GPUs are simulated."""

import os
import time

import gpu
import torch
import torch.distributed as dist

ELEMENTS = 1 << (16 if gpu.IS_SIMULATED else 24)
ROUNDS = 5

rank, ranks = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
if rank == 0:
    gpu.report(versions={"PyTorch": torch.__version__})
device = torch.device("cpu" if gpu.IS_SIMULATED else f"cuda:{os.environ['LOCAL_RANK']}")
if not gpu.IS_SIMULATED:
    torch.cuda.set_device(device)
    if rank == 0:
        gpu.report(versions={"NCCL": ".".join(map(str, torch.cuda.nccl.version()))})
dist.init_process_group("gloo" if gpu.IS_SIMULATED else "nccl")

seconds = []
for _ in range(ROUNDS):
    started = time.monotonic()
    tensor = torch.full((ELEMENTS,), rank + 1.0, device=device)
    dist.all_reduce(tensor)
    # Reading the result waits for the GPU.
    if not bool((tensor == ranks * (ranks + 1) / 2).all()):
        raise SystemExit(f"rank {rank} got a wrong sum")
    seconds.append(time.monotonic() - started)

if rank == 0:
    gpu.report(ranks=ranks, backend=str(dist.get_backend()), megabytes=4 * ELEMENTS / 1e6, seconds=min(seconds))
dist.destroy_process_group()
