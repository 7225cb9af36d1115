"""A tiny Lightning training that pauses where the test interrupts it."""

import os
import time
from pathlib import Path

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from lightning.pytorch.plugins.environments import LightningEnvironment

LAST = Path("checkpoints/last.ckpt")
MAY_FINISH = Path("/srv/may-finish")


class Model(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)

    def on_train_start(self) -> None:
        print(f"starting at epoch {self.current_epoch}")

    def training_step(self, batch: torch.Tensor) -> torch.Tensor:
        if self.current_epoch == (4 if os.environ["RUNYARD_ATTEMPT"].endswith(".1") else 8):
            print(f"paused at epoch {self.current_epoch}")
            # After SIGTERM, Lightning completes the step and exits with status 0.
            while not (self.trainer.received_sigterm or MAY_FINISH.exists()):
                time.sleep(0.05)
        return self.layer(batch).square().mean()

    def configure_optimizers(self) -> torch.optim.Optimizer:
        return torch.optim.SGD(self.parameters(), lr=0.1)


trainer = lightning.Trainer(
    # Lightning would otherwise look for MPI. The environment has mpi4py, but these hosts lack its library.
    plugins=[LightningEnvironment()],
    max_epochs=12,
    accelerator="cpu",
    callbacks=[ModelCheckpoint(dirpath=LAST.parent, save_last=True, enable_version_counter=False)],
    logger=False,
    enable_progress_bar=False,
    enable_model_summary=False,
)
trainer.fit(Model(), torch.utils.data.DataLoader(torch.ones(1, 1)), ckpt_path=LAST if LAST.exists() else None)
print(f"finished {trainer.current_epoch} epochs")
