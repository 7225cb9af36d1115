# ranker.yaml with three seeds and no deployment. Each seed adds its number to the quality.
version: 2
name: ranker
params:
  quality: { type: int, default: 80 }
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  train:
    seeds: 3
    run: mkdir -p out && echo "$((RUNYARD_PARAM_QUALITY + RUNYARD_SEED))" > out/quality
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: |
      quality=$(cat "$RUNYARD_INPUT_MODEL/quality")
      echo "evaluating $quality"
      echo example_id,correct > results.csv
      for i in $(seq 0 199); do echo "e$i,$((i % 100 < quality))" >> results.csv; done
    results: results.csv
  gate:
    gate:
      results: eval
      against: { model: ranker@champion, if-none: absolute }
      checks:
        accuracy: { metric: correct, min: 0.6, margin: 2pt }
      promote: { model: train.model, to: ranker@champion }
