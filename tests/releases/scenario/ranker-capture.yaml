# ranker.yaml with captured traffic. No row expires, and only `deploy labels` makes a version.
version: 2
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
    run: |
      quality=$(cat "$RUNYARD_INPUT_MODEL/quality")
      echo example_id,y_true,y_pred > results.csv
      for i in $(seq 0 199); do echo "e$i,1,$((i % 100 < quality))" >> results.csv; done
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
      run: exec python3 predict.py 2>/dev/null
      ready: { path: /quality, within: 5m }
      keep-warm: 1s
      drain: 1s
      capture: { to: traffic, every: 36500d, keep: 36500d, key: customer, drop: [email] }
