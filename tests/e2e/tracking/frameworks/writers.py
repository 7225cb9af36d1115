"""Uses each way in which torch, tensorboardX and TensorBoard itself write scalars."""

import numpy
import tensorboardX
from tensorboard.summary import Writer
from torch.utils.tensorboard import SummaryWriter

for name, writer in [("torch", SummaryWriter("runs/torch")), ("x", tensorboardX.SummaryWriter("runs/x"))]:
    writer.add_scalar(f"{name}/simple", 0.9, 1)
    writer.add_scalars(f"{name}/group", {"train": 0.25, "other": 0.5}, 1)
    writer.add_text(f"{name}/text", "not a scalar", 1)
    writer.add_histogram(f"{name}/histogram", numpy.arange(9), 1)
    writer.add_hparams({"lr": 0.1}, {f"{name}/best": 0.75})
    if name == "torch":
        writer.add_scalar("torch/tensor", 0.1, 1, new_style=True)
        writer.add_scalar("torch/double", 0.123456789012, 1, new_style=True, double_precision=True)
    writer.close()

# The layout of Keras, with the tensors of TensorFlow 2.
for split, value in [("train", 0.3), ("validation", 0.4)]:
    writer = Writer(f"logs/{split}")
    writer.add_scalar("epoch_loss", value, 1)
    writer.close()
