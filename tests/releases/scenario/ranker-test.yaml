# A version 3 file without a deployment. score.sh is the test, and the evaluation's command belongs to the model.
version: 3
name: ranker
params:
  quality: { type: int, default: 80 }
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  train:
    run: mkdir -p out && echo "$RUNYARD_PARAM_QUALITY" > out/quality
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    test: { files: [score.sh] }
    run: sh score.sh "$(($(cat "$RUNYARD_INPUT_MODEL/quality") + 1))"
    results: results.csv
  gate:
    gate:
      results: eval
      against: { model: ranker@champion, if-none: absolute }
      checks:
        accuracy: { metric: accuracy, min: 0.6, margin: 2pt }
      promote: { model: train.model, to: ranker@champion }
