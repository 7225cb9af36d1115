# ranker.yaml with a source file, features.sh, which the recorder and the test edit.
version: 2
name: ranker
params:
  quality: { type: int, default: 80 }
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  train:
    run: . ./features.sh && mkdir -p out && echo "$((RUNYARD_PARAM_QUALITY + gain))" > out/quality
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: |
      quality=$(cat "$RUNYARD_INPUT_MODEL/quality")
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
  serve:
    needs: gate
    deploy:
      name: ranker
      model: ranker@champion
      run: cd "$RUNYARD_MODEL" && exec python3 -m http.server "$PORT" --bind "$HOST" 2>/dev/null
      ready: { path: /quality, within: 5m }
      keep-warm: 1s
      drain: 1s
