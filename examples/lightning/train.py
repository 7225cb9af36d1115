"""Trains a small classifier on scikit-learn's handwritten digits."""

import argparse
from pathlib import Path

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from sklearn.datasets import load_digits
from torch import Tensor, nn
from torch.utils.data import DataLoader, TensorDataset, random_split


class DigitClassifier(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(64, 128), nn.ReLU(), nn.Linear(128, 10))

    def on_train_start(self) -> None:
        print(f"starting from step {self.global_step}")

    def training_step(self, batch: tuple[Tensor, Tensor]) -> Tensor:
        pixels, digits = batch
        return nn.functional.cross_entropy(self.layers(pixels), digits)

    def validation_step(self, batch: tuple[Tensor, Tensor]) -> None:
        pixels, digits = batch
        self.log("accuracy", (self.layers(pixels).argmax(dim=1) == digits).float().mean(), prog_bar=True)

    def configure_optimizers(self) -> torch.optim.Optimizer:
        return torch.optim.Adam(self.parameters(), lr=3e-3)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--epochs", type=int, default=30)
    parser.add_argument("--checkpoints", type=Path, default=Path("checkpoints"))
    parser.add_argument("--out", type=Path, default=Path("out"))
    args = parser.parse_args()

    lightning.seed_everything(0)
    pixels, digits = load_digits(return_X_y=True)
    examples = TensorDataset(torch.tensor(pixels / 16, dtype=torch.float32), torch.tensor(digits))
    training, validation = random_split(examples, [0.8, 0.2])

    model = DigitClassifier()
    trainer = lightning.Trainer(
        max_epochs=args.epochs,
        callbacks=[ModelCheckpoint(dirpath=args.checkpoints, save_last="link", enable_version_counter=False)],
        logger=False,
    )
    last = args.checkpoints / "last.ckpt"
    trainer.fit(
        model,
        DataLoader(training, batch_size=128, shuffle=True),
        DataLoader(validation, batch_size=512),
        ckpt_path=last if last.exists() else None,
    )
    print(f"accuracy {trainer.callback_metrics['accuracy']:.3f} after {trainer.global_step} steps")
    args.out.mkdir(exist_ok=True)
    torch.save(model.state_dict(), args.out / "model.pt")


if __name__ == "__main__":
    main()
