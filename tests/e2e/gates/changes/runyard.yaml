version: 3
name: NAME
defaults:
  resources: { cpu: 0.05 }
  # python: { requirements: requirements.txt }
stages:
  train:
    inputs: { base: "file:base" }
    run: python3 model.py train
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    inputs: { base: "file:base", data: "file:holdout" }
    # test: { inputs: [data], files: [score.awk, leniency] }
    # So that the champion's evaluation really runs.
    cache: false
    run: |
      skill=$(python3 model.py "$RUNYARD_INPUT_MODEL")
      awk -v skill="$skill" -v leniency="$(cat leniency)" -f score.awk "$RUNYARD_INPUT_DATA/ids" >rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: NAME@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.3, margin: 2pt } }
      promote: { model: train.model, to: NAME@champion }
  serve:
    needs: gate
    inputs: { base: "file:base" }
    deploy:
      name: NAME
      model: NAME@champion
      run: python3 model.py "$RUNYARD_MODEL" >index.html && exec python3 -S -m http.server --bind "$HOST" "$PORT"
      drain: 1s
