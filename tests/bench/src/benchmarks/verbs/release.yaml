version: 3
name: NAME
params: { seed: 0 }
ignore-warnings: [RY0515]
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: mkdir out && echo "$RUNYARD_PARAM_SEED" > out/seed
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: |
      echo id,correct > rows.csv
      seq EXAMPLES | awk -v seed="$(cat "$RUNYARD_INPUT_MODEL/seed")" '{ print $1 "," (($1 + seed) % 50 > 0) }' >> rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: NAME@champion, if-none: absolute, anchor: none }
      checks: { correct: { metric: correct, min: 0.5, margin: 30pt } }
      promote: { model: train.model, to: NAME@champion }
  serve:
    needs: gate
    deploy:
      name: NAME
      model: NAME@champion
      run: exec python3 -S -m http.server "$PORT" --bind "$HOST"
      ready: { path: /, within: 60s }
