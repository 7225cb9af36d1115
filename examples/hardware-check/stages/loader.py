"""Trains for one epoch from a DataLoader, whose two workers pass batches through a socket and shared memory."""

import os

import gpu
import torch
from torch.utils.data import DataLoader, TensorDataset

if __name__ == "__main__":
    gpu.report(versions={"PyTorch": torch.__version__})
    rows = TensorDataset(torch.randn(256, 1 << 14), torch.randn(256, 1))
    # Without a timeout, a DataLoader whose workers cannot send waits for ever.
    loader = DataLoader(rows, batch_size=32, num_workers=2, pin_memory=not gpu.IS_SIMULATED, timeout=float(os.environ["BATCH_TIMEOUT"]))
    batches = list(loader)

    device = "cpu" if gpu.IS_SIMULATED else "cuda"
    model = torch.nn.Linear(1 << 14, 1).to(device)
    for features, targets in batches:
        torch.nn.functional.mse_loss(model(features.to(device)), targets.to(device)).backward()
    if not bool(model.weight.grad.isfinite().all()):
        raise SystemExit("the gradients are not finite")
    gpu.report(batches=len(batches))
