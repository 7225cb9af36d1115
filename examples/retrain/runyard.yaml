# Predicts how long a flight is in the air, notices when the season has changed, and retrains on its own traffic.
version: 3
name: air-time

params:
  shuffle: false                    # deal the flights to the dates at random, so that nothing drifts

defaults:
  python: requirements.txt
  resources: { cpu: 0.25 }

stages:
  prepare:
    run: python prepare.py "$RUNYARD_PARAM_SHUFFLE"
    cache: true   # an alarm's run would repeat a stage without inputs
    outputs: { train: train, test: test }

  train:
    run: python train.py
    inputs:
      january: prepare.train
      traffic: { from: dataset://air-time-traffic, rows: { skip-last: 3000, last: 10000 }, optional: true }
    outputs: { model: { path: out, type: model } }

  eval:
    evaluates: { model: train.model }
    run: python evaluate.py
    code: [evaluate.py, inputs.py, model.py, requirements.txt]
    inputs:
      january: prepare.test
      traffic: { from: dataset://air-time-traffic, rows: { last: 3000 }, optional: true }
    # `january` holds raw flights. model.py is part of the model.
    test: { inputs: [january, traffic], files: [evaluate.py, inputs.py] }
    results: rows.csv

  # Wrong labels would mislead the training and its test alike, so the model must also be sane on trusted ones.
  eval-trusted:
    evaluates: { model: train.model }
    run: python evaluate.py
    code: [evaluate.py, inputs.py, model.py, requirements.txt]
    inputs: { january: prepare.test }
    results: rows.csv

  sanity:
    gate:
      results: eval-trusted
      checks: { minutes: { metric: mae, max: 25 } }

  gate:
    gate:
      results: eval
      checks:
        minutes: { metric: mae, max: 12, margin: 0 }   # at most 12 minutes off, and better than the champion
      promote: { to: air-time@champion }

  serve:
    code: [serve.py, model.py, requirements.txt]
    deploy:
      name: air-time
      model: air-time@champion
      run: python serve.py
      keep-warm: 0s
      rollout: { replay: 50 }
      # A year passes in minutes here. In production, keep the defaults of `every` and `cool-down`.
      capture: { to: air-time-traffic, every: 5s }
      watch: { quality: { margin: 3 }, on-alarm: run, cool-down: 20s }
