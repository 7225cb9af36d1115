# Trains, evaluates, gates and deploys a model. The "model" is the share of examples that it gets right.
version: 1
name: churn
params:
  quality: { type: int, default: 80 }
secrets: [API_KEY]
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  prepare:
    secrets: [API_KEY]
    matrix: { axes: { part: [a, b] } }
    run: |
      echo "the key is $API_KEY"
      mkdir -p data/nested
      seq 1 200 > "data/$RUNYARD_MATRIX_PART.txt"
      printf '\000\001\377' > data/nested/bytes.bin
    outputs: { data: data }
  train:
    inputs: { data: prepare.data }
    resources: { gpu: 1, cpu: 0.1, memory: 64MB }
    checkpoint: { path: ckpt/ }
    run: |
      echo "training with quality $RUNYARD_PARAM_QUALITY"
      printf 'tab\t, non-ASCII \303\251, invalid \377\n'
      mkdir -p ckpt out
      for step in 1 2 3; do
        echo "{\"step\": $step, \"loss\": 0.$((100 - step * RUNYARD_PARAM_QUALITY / 4))}" >> "$RUNYARD_METRICS"
      done
      echo "step 3" > ckpt/.partial && mv ckpt/.partial ckpt/step-3
      echo "epochs=3" >> "$RUNYARD_OUTPUT"
      echo "Trained for **3** steps." > "$RUNYARD_SUMMARY"
      echo "$RUNYARD_PARAM_QUALITY" > out/quality
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: |
      quality=$(cat "$RUNYARD_INPUT_MODEL/quality")
      echo example_id,correct,latency_ms > rows.csv
      for i in $(seq 0 199); do
        echo "e$i,$((i % 100 < quality)),$((10 + i * quality % 7))" >> rows.csv
      done
      mkdir copy && cp rows.csv copy/
    results: rows.csv
    outputs: { rows: copy }
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks:
        accuracy: { metric: correct, min: 0.6, margin: 2pt }
        latency: { metric: latency_ms, goal: min, max: 30, margin: 2 }
      promote: { model: train.model, to: churn@champion }
  serve:
    needs: gate
    deploy:
      name: churn
      model: churn@champion
      run: cd "$RUNYARD_MODEL" && exec python3 -m http.server "$PORT" --bind "$HOST" 2>/dev/null
      ready: { path: /quality, within: 5m }
      keep-warm: 1s
      drain: 1s
