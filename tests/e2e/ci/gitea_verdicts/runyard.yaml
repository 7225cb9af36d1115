version: 3
name: churn
triggers:
  push: { branches: [main] }
  pull_request: {}
defaults:
  resources: { cpu: 0.1 }
stages:
  train:
    run: python3 train.py
    code: [train.py]
    seeds: 3
    inputs: { data: { from: "file:data/train", at: rows } }
    outputs: { model: { path: model, type: model } }
  eval:
    evaluates: { model: train.model }
    run: python3 evaluate.py
    code: [evaluate.py]
    inputs: { data: { from: "file:data/test", at: rows } }
    overlap: { train: train.data, test: data, on: [age, usage, calls], max: 1% }
    results: results.csv
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks:
        accuracy: { metric: correct, min: 0.6, margin: 3pt }
      promote: { model: train.model, to: churn@champion }
