# Publishes the model instead of serving it, and takes tables of its predictions. No row expires.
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
    run: sh score.sh "$(cat "$RUNYARD_INPUT_MODEL/quality")"
    results: results.csv
  gate:
    gate:
      results: eval
      against: { model: ranker@champion, if-none: absolute }
      checks:
        accuracy: { metric: accuracy, min: 0.6, margin: 2pt }
      promote: { model: train.model, to: ranker@champion }
  release:
    needs: gate
    deploy:
      name: ranker
      model: ranker@champion
      publish: echo "published $(cat "$RUNYARD_MODEL/quality") as version $RUNYARD_MODEL_VERSION"
      capture: { to: scores, every: 36500d, keep: 36500d, key: customer }
