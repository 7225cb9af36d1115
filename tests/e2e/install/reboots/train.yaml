# One training on each host. Its output exists from the first epoch on, so an early exit could pass for a success.
version: 3
name: train
params:
  python: python3
stages:
  a:
    run: exec "$RUNYARD_PARAM_PYTHON" train.py
    resources: { cpu: 0.25, labels: { host: a } }
    checkpoint: checkpoints/
    outputs: { model: checkpoints/last.ckpt }
  b:
    run: exec "$RUNYARD_PARAM_PYTHON" train.py
    resources: { cpu: 0.25, labels: { host: b } }
    checkpoint: checkpoints/
    outputs: { model: checkpoints/last.ckpt }
