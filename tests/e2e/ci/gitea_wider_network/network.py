"""Trains a network, or evaluates the weights that the argument names."""

import sys
from pathlib import Path

import torch
from data import holdout, points

WIDTH = 2

torch.manual_seed(0)
torch.set_num_threads(1)
network = torch.nn.Sequential(torch.nn.Linear(2, WIDTH), torch.nn.Tanh(), torch.nn.Linear(WIDTH, 2))

if len(sys.argv) == 1:
    x, y = points(2000, seed=1)
    optimizer = torch.optim.Adam(network.parameters(), lr=0.05)
    for _ in range(200):
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(network(x), y).backward()
        optimizer.step()
    Path("out").mkdir()
    torch.save(network.state_dict(), "out/weights.pt")
else:
    network.load_state_dict(torch.load(sys.argv[1]))
    x, y = holdout()
    predicted = network(x).argmax(dim=1)
    rows = (f"{i},{y[i]},{predicted[i]}\n" for i in range(len(y)))
    Path("rows.csv").write_text("id,y_true,y_pred\n" + "".join(rows))
