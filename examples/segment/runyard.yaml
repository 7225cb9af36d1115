# Trains a segmenter, and gates it on the mIoU that its own script computes.
version: 3
name: weeds

params:
  augment: true

defaults:
  python: requirements.txt
  env: { OMP_NUM_THREADS: "1", OPENBLAS_NUM_THREADS: "1" }

stages:
  data:
    run: python make_data.py
    outputs: { training: training, test: test }

  train:
    run: python train.py --augment "$RUNYARD_PARAM_AUGMENT"
    inputs: { data: { from: data.training, at: training } }
    outputs: { model: { path: model, type: model } }

  eval:
    evaluates: { model: train.model }
    run: python predict.py "$RUNYARD_INPUT_MODEL" && python score.py
    code: [predict.py, score.py]
    inputs: { data: { from: data.test, at: test } }
    test: { inputs: [data], files: [score.py] }
    results: [rows.csv, groups.csv]
    outputs:
      masks: masks.npy
      pictures: pictures            # the gate's page shows those that rows.csv names

  gate:
    gate:
      checks:
        overlap: { metric: mIoU, min: 0.7, margin: 0.02 }
      promote: { to: weeds@champion }
