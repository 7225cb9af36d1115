"""Cuts scikit-learn's two sample photos into three images for each folder in the arguments."""

import random
import sys
from pathlib import Path

from PIL import Image
from sklearn.datasets import load_sample_images

SIDE = 96

photos = load_sample_images().images
for folder in map(Path, sys.argv[1:]):
    folder.mkdir(parents=True)
    dice = random.Random(folder.name)
    for number in range(3):
        photo = dice.choice(photos)
        top, left = (dice.randrange(length - SIDE) for length in photo.shape[:2])
        Image.fromarray(photo[top : top + SIDE, left : left + SIDE]).save(folder / f"{number}.png")
