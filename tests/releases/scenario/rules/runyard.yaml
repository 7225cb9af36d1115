# Each stage and the server say under which rules they run. The recorder sets the version.
version: 1
name: ranker
params:
  quality: { type: int, default: 80 }
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  train:
    checkpoint: { path: ckpt/ }
    run: |
      . ./rules.sh
      mkdir -p ckpt out
      echo "training under $rules rules, from [$(ls ckpt | xargs)]"
      save() { mkdir "ckpt/$1" && echo "$1" > "ckpt/$1/weights" && touch "ckpt/$1/.done"; }
      # With the quality 90, the first attempt never ends, the second fails, and the third succeeds.
      if [ "$RUNYARD_PARAM_QUALITY" = 90 ] && [ ! -e ckpt/step-2 ]; then
        if [ ! -e ckpt/step-1 ]; then save step-1 && sleep 86400; fi
        save step-2 && sleep 3 && exit 3
      fi
      echo "$RUNYARD_PARAM_QUALITY" > out/quality
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    test: { files: [score.sh] }
    run: |
      . ./rules.sh
      echo "evaluating under $rules rules"
      sh score.sh "$(cat "$RUNYARD_INPUT_MODEL/quality")"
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
        . ./rules.sh
        echo "$(cat "$RUNYARD_MODEL/quality") $rules" > quality
        exec python3 -m http.server "$PORT" --bind "$HOST" 2>/dev/null
      ready: { path: /quality, within: 5m }
      keep-warm: 1s
      drain: 1s
