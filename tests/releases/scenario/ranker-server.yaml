# Evaluates the model through its server, which adds 1 to the quality.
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
    server: serve
    run: sh score.sh "$(python3 ask.py)"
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
      run: |
        echo "$(($(cat "$RUNYARD_MODEL/quality") + 1))" > quality
        exec python3 -m http.server "$PORT" --bind "$HOST" 2>/dev/null
      ready: { path: /quality, within: 5m }
      keep-warm: 1s
      drain: 1s
