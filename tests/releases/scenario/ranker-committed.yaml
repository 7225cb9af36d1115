# The server reads models/quality, where training writes the model and where the code has a file with the quality 60.
version: 3
name: ranker
params:
  quality: { type: int, default: 80 }
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  train:
    run: mkdir -p models && echo "$RUNYARD_PARAM_QUALITY" > models/quality
    outputs: { model: { path: models, type: model } }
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
  serve:
    needs: gate
    deploy:
      name: ranker
      model: ranker@champion
      run: cd models && exec python3 -m http.server "$PORT" --bind "$HOST" 2>/dev/null
      ready: { path: /quality, within: 5m }
      keep-warm: 1s
      drain: 1s
