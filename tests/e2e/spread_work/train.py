"""Trains a small model of bytes on its server's samples, and prints the digest of its weights.

Until the file in its argument exists, it waits for a preemption after step 5, and cannot finish that save.
"""

import hashlib
import os
import signal
import sys
import threading
import time
from pathlib import Path
from urllib.request import urlopen

import torch

STEPS = 10
CHECKPOINT = Path("ckpt/last.pt")
MAY_SAVE = Path(sys.argv[1])


def sample(seed: int) -> tuple[bytes, str]:
    """Returns a text, and the instance of the server that wrote it."""
    with urlopen(f"{os.environ['RUNYARD_SERVER_URL']}/sample/{seed}") as response:
        return response.read(), response.headers["Instance"]


def save(step: int) -> None:
    CHECKPOINT.parent.mkdir(exist_ok=True)
    torch.save({"model": model.state_dict(), "optimizer": optimizer.state_dict(), "step": step}, CHECKPOINT)


# Unbuffered, `print` writes a line in parts, and a line of the server could come between them.
sys.stdout = open(sys.stdout.fileno(), "w", buffering=1, closefd=False)  # noqa: SIM115
stop = threading.Event()
signal.signal(signal.SIGUSR1, lambda *_: stop.set())
print("devices", os.environ["RUNYARD_DEVICES"])
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Embedding(256, 16), torch.nn.Linear(16, 256))
optimizer = torch.optim.Adam(model.parameters())
done = 0
if CHECKPOINT.exists():
    state = torch.load(CHECKPOINT)
    model.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
    done = state["step"]

for step in range(done + 1, STEPS + 1):
    text, server = sample(step)
    tokens = torch.tensor(list(text))
    optimizer.zero_grad()
    torch.nn.functional.cross_entropy(model(tokens[:-1]), tokens[1:]).backward()
    optimizer.step()
    print(f"step {step} from {server}")
    if step % 3 == 0:
        save(step)
    if step == 5 and not MAY_SAVE.exists():
        stop.wait()
    if stop.is_set():
        print("asked to save")
        while not MAY_SAVE.exists():
            time.sleep(0.1)
        save(step)
        print("after the save, a sample from", sample(0)[1])
        sys.exit(3)

print("weights", hashlib.sha256(b"".join(it.detach().numpy().tobytes() for it in model.parameters())).hexdigest())
