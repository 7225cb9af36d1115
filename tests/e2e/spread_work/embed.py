"""Prints the name and the ResNet-18 embedding of each image in the input `images`.

It runs timm's weights with NumPy, because importing PyTorch would take most of each task's time.
"""

import os
from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image
from safetensors.numpy import load_file

WEIGHTS = load_file(Path(os.environ["RUNYARD_INPUT_MODEL"]) / "model.safetensors")
MEAN, DEVIATION = np.array([[0.485, 0.456, 0.406], [0.229, 0.224, 0.225]], np.float32)


def windows(x: Any, size: int, stride: int) -> Any:
    """Turns (row, column, channel) into (row, column, channel, size, size)."""
    padded = np.pad(x, [(size // 2, size // 2)] * 2 + [(0, 0)])
    return np.lib.stride_tricks.sliding_window_view(padded, (size, size), (0, 1))[::stride, ::stride]


def convolve(x: Any, convolution: str, norm: str, stride: int) -> Any:
    kernel = WEIGHTS[f"{convolution}.weight"]
    x = np.tensordot(windows(x, kernel.shape[-1], stride), kernel, ([2, 3, 4], [1, 2, 3]))
    mean, variance, scale, bias = (WEIGHTS[f"{norm}.{it}"] for it in ("running_mean", "running_var", "weight", "bias"))
    return (x - mean) / np.sqrt(variance + 1e-5) * scale + bias


def embed(path: Path) -> Any:
    x = (np.asarray(Image.open(path), np.float32) / 255 - MEAN) / DEVIATION
    x = windows(convolve(x, "conv1", "bn1", 2).clip(0), 3, 2).max((3, 4))
    for block in (f"layer{layer}.{index}" for layer in range(1, 5) for index in range(2)):
        shrinks = f"{block}.downsample.0.weight" in WEIGHTS
        shortcut = convolve(x, f"{block}.downsample.0", f"{block}.downsample.1", 2) if shrinks else x
        x = convolve(x, f"{block}.conv1", f"{block}.bn1", 2 if shrinks else 1).clip(0)
        x = (convolve(x, f"{block}.conv2", f"{block}.bn2", 1) + shortcut).clip(0)
    return x.mean((0, 1))


images = Path(os.environ["RUNYARD_INPUT_IMAGES"])
for image in sorted(images.glob("*/*.png")):
    print(image.relative_to(images), *embed(image))
