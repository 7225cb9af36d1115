# Tunes a small neural network on a validation split, gates the winner on a separate test split, and deploys it.
version: 3
name: spirals

defaults:
  python: requirements.txt
  resources: { cpu: 0.5 }
  env: { OMP_NUM_THREADS: "1", OPENBLAS_NUM_THREADS: "1" }

stages:
  data:
    run: python make_data.py
    outputs: { tuning: tuning, test: test }

  search:
    run: >-
      python train.py --lr "$RUNYARD_PARAM_LR" --width "$RUNYARD_PARAM_WIDTH" --layers "$RUNYARD_PARAM_LAYERS"
      --seed "$RUNYARD_TRIAL_SEED"
    inputs: { data: { from: data.tuning, at: tuning } }   # no trial can read the test split
    outputs: { model: { path: out, type: model } }
    tune:
      metric: { name: val/loss, goal: min }
      parameters:
        lr: { distribution: log_uniform_values, min: 1e-5, max: 1e-1 }
        width: { values: [8, 16, 32, 64] }
        layers: { min: 1, max: 3 }
      trials: 20
      parallel: 3
      seed: 1
      early-stop: { min-step: 3, max-step: 27 }   # compares trials after epochs 3 and 9
      confirm: 3                    # trains the winner's configuration again with three new seeds

  eval:
    evaluates: { model: search.best.model }
    run: python evaluate.py --model "$RUNYARD_INPUT_MODEL"
    code: [evaluate.py, predict.py]
    inputs: { data: { from: data.test, at: test } }
    test: { inputs: [data], files: [evaluate.py] }
    results: rows.csv

  gate:
    gate:
      checks:
        accuracy: { min: 0.9, margin: 2pt }
      promote: { to: spirals@champion }

  serve:
    resources: { cpu: 0.1 }
    deploy:
      name: spirals
      model: spirals@champion
      run: python serve.py
      ready: { path: /ready, within: 2m }
