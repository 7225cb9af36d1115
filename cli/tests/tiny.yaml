version: 3
name: tiny
ignore-warnings: [RY0515]
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: mkdir out && echo weights > out/model
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: |
      echo example_id,correct > rows.csv
      i=0; while [ $i -lt 60 ]; do i=$((i+1)); echo "e$i,1" >> rows.csv; done
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: tiny@champion, if-none: absolute }
      checks: { correct: { metric: correct, min: 0.5, margin: 10pt } }
      promote: { model: train.model, to: tiny@champion }
  serve:
    needs: gate
    deploy:
      name: tiny
      model: tiny@champion
      run: echo serving; exec python3 -S -m http.server "$PORT" --bind "$HOST"
      ready: { path: /, within: 60s }
