"""Logs with W&B. The argument names the function to run."""

import os
import sys
import time

import wandb


def log():
    with wandb.init(config={"optimizer": {"lr": 0.1}}) as run:
        for step in range(1, 5):
            ignored = {"text": "x" * 40_000, "histogram": wandb.Histogram([1, 2, 3]), "none": None}
            numbers = {"loss": 1 / step, "val": {"top": {"1": step}}, "diverged": float("nan"), "flag": True}
            run.log(ignored | numbers, step=step)
        run.summary["test_acc"] = 0.875


def synced():
    from torch.utils.tensorboard import SummaryWriter

    with wandb.init(sync_tensorboard=True), SummaryWriter("runs/a") as writer:
        for epoch in range(1, 4):
            writer.add_scalar("val/loss", 1 / epoch, epoch * 100)


def folds():
    x = int(os.environ["RUNYARD_PARAM_X"])
    for fold in range(2):
        with wandb.init() as run:
            for excess in [2, 0, 1]:
                run.log({"val": {"loss": x + fold + excess}})
                # The bad trial runs until it is stopped, for which its file must be read while it grows.
                while x == 9 and excess == 0:
                    time.sleep(1)


globals()[sys.argv[1]]()
