version: 3
name: digits
params:
  model: { type: string, default: logistic, choices: [logistic, forest], help: what is trained }
  fraction: { type: float, default: 1.0, min: 0.01, max: 1 }
defaults: { python: requirements.txt, timeout: 10m }

stages:
  prepare:
    run: python prepare.py --out data
    outputs: { data: data/ }

  train:
    run: python train.py --model "$RUNYARD_PARAM_MODEL" --fraction "$RUNYARD_PARAM_FRACTION" --out out
    code: [train.py, "lib/**"]
    inputs: { data: { from: prepare.data, at: data/ } }
    outputs: { model: { path: out/, type: model } }
    resources: { gpu: 1, cpu: 2, memory: 2GB }

  eval:
    evaluates: { model: train.model }
    run: python eval.py --model "$RUNYARD_INPUT_MODEL"
    results: rows.csv
    test: { files: [eval.py] }

  gate:
    gate:
      results: eval
      against: { model: digits@champion, if-none: absolute }
      checks:
        accuracy: { metric: correct, min: 0.85, margin: 2pt }
      promote: { model: train.model, to: digits@champion }

  serve:
    needs: gate
    deploy:
      name: digits
      model: digits@champion
      run: python serve.py
      ready: { path: /ready, within: 60s }
      rollout: { strategy: canary, steps: [20%, 100%], hold: 5s }
