# The pipeline of runyard.yaml, with a hyperparameter sweep as its `train` stage.
#
#   runyard run -f sweep.yaml
version: 3
name: digits

triggers:                         # these apply once `runyard repos add` has connected the repository
  push: { branches: [main] }
  pull_request: {}

params:
  fault:
    default: false
    help: the server answers 500 to every fifth prediction

defaults:
  python: requirements.txt
  resources: { cpu: 0.25 }        # small, so that two agents fit on a laptop
  env: { OMP_NUM_THREADS: "1", OPENBLAS_NUM_THREADS: "1" }

stages:
  prepare:
    run: python prepare.py --out data --test test.jsonl
    outputs: { data: data, test: test.jsonl }

  train:
    run: python trial.py --c "$RUNYARD_PARAM_C" --gamma "$RUNYARD_PARAM_GAMMA" --data "$RUNYARD_INPUT_DATA" --out out
    inputs: { data: prepare.data }
    resources: { gpu: 1, cpu: 0.25 }
    outputs: { model: { path: out, type: model } }
    tune:
      metric: { name: cv_accuracy, goal: max }   # cross-validated, so that only the gate sees the test half
      parameters:
        c: { distribution: log_uniform_values, min: 0.5, max: 20 }
        gamma: { distribution: log_uniform_values, min: 0.01, max: 0.3 }
      trials: 16
      seed: 1

  eval:
    evaluates: { model: train.best.model }
    server: serve                 # starts that stage's server privately, with this model
    inputs: { test: prepare.test }
    run: python evaluate.py --url "$RUNYARD_SERVER_URL" --test "$RUNYARD_INPUT_TEST/test.jsonl" --out rows.csv
    code: [evaluate.py]
    results: rows.csv

  gate:
    gate:
      checks:
        accuracy: { min: 0.85, margin: 2pt }
      promote: { to: digits@champion }

  serve:
    code: [serve.py, warmup.jsonl, requirements.txt]
    resources: { cpu: 0.1 }
    env: { FAULT: "${{ params.fault }}" }
    deploy:
      name: digits
      model: digits@champion
      run: python serve.py
      ready: { path: /ready, within: 2m, warm-up: warmup.jsonl }
      rollout: { steps: [20%, 100%], hold: 5s }
      drain: 10s
