version: 3
name: churn
triggers:                                  # not `on`, which YAML 1.1 reads as `true`
  push:         { branches: [main], paths: ["src/**"] }
  pull_request: { forks: ask }             # never | ask | allow; a fork gets no secrets
  schedule:     [{ cron: "0 3 * * *", tz: Europe/Berlin, missed: once }]      # missed: once | skip
  dataset:      [clicks]                   # a new version of it
params:
  lr:     { type: float, default: 1e-3, min: 0, help: learning rate }
  epochs: 10
secrets: [HF_TOKEN]                        # named here, given per stage by `secrets:` there
concurrency: { group: "churn-${{ git.branch }}", if-running: queue }          # queue | skip | replace
defaults: { python: requirements.txt, timeout: 6h }

stages:
  train:
    run: python train.py --lr $RUNYARD_PARAM_LR --out out
    inputs:  { data: { from: "dataset://churn@7", at: data/ } }
    resources: { gpu: 1, cpu: 8, memory: 32GB }
    checkpoint: { path: ckpt/, keep: 3, signal: USR1, grace: 5m }
    outputs: { model: { path: out/, type: model } }

  eval:
    evaluates: { model: train.model }      # an input that can be swapped: the same stage can judge another model
    run: python eval.py --model $RUNYARD_INPUT_MODEL
    results: rows.parquet

  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute, anchor: { model: churn@12, margin: 1pt } }
      checks:
        accuracy: { metric: correct, min: 0.90, margin: 1pt }
        latency:  { metric: latency_ms, stat: p95, goal: min, max: 30 }
        country:  { metric: correct, by: country, margin: 2pt, on-fail: warn }
      inconclusive: ask                    # block | ask | allow
      promote: { model: train.model, to: churn@champion }

  serve:
    needs: gate
    if: git.branch == "main"
    deploy:
      name: churn
      model: churn@champion
      run: python serve.py
      ready: { path: /ready, within: 5m, warm-up: warmup.jsonl }
      replicas: 2
      rollout: { strategy: canary, steps: [5%, 25%, 100%], hold: 10m }
    resources: { gpu: 1 }
