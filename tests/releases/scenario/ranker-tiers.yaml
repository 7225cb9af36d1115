# Has `examples:`, a holdout, and a deployment in each tier.
version: 3
name: ranker
experiments: judge
params:
  quality: { type: int, default: 80 }
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  train:
    code: [features.sh]
    run: mkdir -p out && echo "$RUNYARD_PARAM_QUALITY" > out/quality
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    test: { files: [test.csv] }
    examples: { from: test.csv, id: customer, label: left, metric: accuracy }
    run: python3 "$RUNYARD_EXAMPLES" answer.py
  holdout-eval:
    evaluates: { model: train.model }
    test: { files: [score.sh] }
    run: sh score.sh "$(cat "$RUNYARD_INPUT_MODEL/quality")"
    results: results.csv
  holdout:
    gate:
      results: holdout-eval
      holdout: true
      against: { model: ranker@champion, if-none: absolute }
      checks:
        accuracy: { metric: accuracy, min: 0.6, margin: 2pt }
  gate:
    needs: holdout
    gate:
      results: eval
      against: { model: ranker@champion, if-none: absolute }
      checks:
        accuracy: { metric: accuracy, min: 0.6, margin: 2pt }
      promote: { model: train.model, to: ranker@champion }
  staging:
    needs: gate
    deploy:
      name: ranker-staging
      tier: staging
      model: ranker@champion
      run: cd "$RUNYARD_MODEL" && exec python3 -m http.server "$PORT" --bind "$HOST" 2>/dev/null
      ready: { path: /quality, within: 5m }
      keep-warm: 1s
      drain: 1s
  production:
    needs: staging
    priority: high
    deploy:
      name: ranker
      tier: production
      model: ranker@champion
      run: cd "$RUNYARD_MODEL" && exec python3 -m http.server "$PORT" --bind "$HOST" 2>/dev/null
      ready: { path: /quality, within: 5m }
      keep-warm: 1s
      drain: 1s
