"""Fits a line with Lightning. The arguments name its loggers, and `val_loss` ends at the parameter `x`."""

import os
import sys
import time

import lightning
import torch
from lightning.pytorch.loggers import MLFlowLogger, TensorBoardLogger
from torch.utils.data import DataLoader

X = float(os.environ.get("RUNYARD_PARAM_X", "1"))
# A token for another server must not get in the way.
os.environ["MLFLOW_TRACKING_TOKEN"] = "of-another-server"


class Line(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)

    def training_step(self, batch):
        loss = (self.layer(batch) - batch).square().mean()
        self.log("train_loss", loss)
        return loss

    def validation_step(self, batch):
        self.log("val_loss", X + (2 - self.current_epoch) / 10)

    def on_train_epoch_start(self):
        # The bad trial of a sweep runs until it is stopped.
        while X == 9 and self.current_epoch == 2:
            time.sleep(1)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.1)


LOGGERS = {
    # One experiment per stage: the logger fails if another process creates it at the same moment.
    "mlflow": lambda: MLFlowLogger(experiment_name="-".join(sys.argv[1:])),
    "tensorboard": lambda: TensorBoardLogger("logs", default_hp_metric=False),
}
data = DataLoader(torch.linspace(0, 1, 8).unsqueeze(1), batch_size=4)
loggers = [LOGGERS[name]() for name in sys.argv[1:]]
trainer = lightning.Trainer(
    logger=loggers, max_epochs=3, log_every_n_steps=1, enable_progress_bar=False, enable_checkpointing=False
)
trainer.fit(Line(), data, data)
