# Handwritten digits: train a classifier, evaluate it through its server, deploy it and monitor it.
#
#   runyard run -f sweep.yaml          # a better model
#   runyard run -p model=starved       # a worse model: the gate rejects it
#   runyard run -p model=svc -p fault=true   # passes the gate, fails in production, is rolled back
version: 3
name: digits

triggers:                         # these apply once `runyard repos add` has connected the repository
  push: { branches: [main] }
  pull_request: {}

params:
  model:
    default: logistic
    choices: [logistic, starved, svc]
    help: which model to train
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
    run: python train.py --model "$RUNYARD_PARAM_MODEL" --data "$RUNYARD_INPUT_DATA" --out out
    inputs: { data: prepare.data }
    resources: { gpu: 1, cpu: 0.25 }
    outputs: { model: { path: out, type: model } }

  eval:
    evaluates: { model: train.model }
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
