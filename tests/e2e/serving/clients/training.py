"""Trains a small network with checkpoints, and prints the digest of its weights.

It is slow, and takes no last step, until the file in its argument exists.
"""

import hashlib
import signal
import sys
import threading
from pathlib import Path

import torch

STEPS = 2_000
CHECKPOINT = Path("ckpt/last.pt")

stop = threading.Event()
signal.signal(signal.SIGUSR1, lambda *_: stop.set())
torch.set_num_threads(1)
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(8, 32), torch.nn.Dropout(0.1), torch.nn.ReLU(), torch.nn.Linear(32, 1))
optimizer = torch.optim.Adam(model.parameters())
step = 0
if CHECKPOINT.exists():
    state = torch.load(CHECKPOINT)
    model.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
    torch.set_rng_state(state["random"])
    step = state["step"]
    print(f"resumed at step {step}", flush=True)

while step < STEPS:
    is_slow = not Path(sys.argv[1]).exists()
    stopping = stop.wait(0.2 if is_slow else 0)
    if not is_slow or step < STEPS - 1:
        inputs = torch.randn(16, 8)
        optimizer.zero_grad()
        torch.nn.functional.mse_loss(model(inputs), inputs.sin().sum(1, keepdim=True)).backward()
        optimizer.step()
        step += 1
    if stopping or step % 500 == 5:
        CHECKPOINT.parent.mkdir(exist_ok=True)
        state = {"model": model.state_dict(), "optimizer": optimizer.state_dict(), "random": torch.get_rng_state(), "step": step}
        torch.save(state, CHECKPOINT)
        print(f"saved step {step}", flush=True)
    if stopping:
        sys.exit(3)

print("weights", hashlib.sha256(b"".join(it.detach().numpy().tobytes() for it in model.parameters())).hexdigest())
