# Trains a digit classifier with PyTorch Lightning. After a drain or a crash, it resumes from `last.ckpt`.
version: 3
name: lightning

params:
  epochs: { default: 30, min: 1 }

stages:
  train:
    run: python train.py
    args: flags
    conda: environment.yml
    checkpoint: checkpoints/        # ModelCheckpoint's dirpath
    outputs: { model: { path: out, type: model } }
