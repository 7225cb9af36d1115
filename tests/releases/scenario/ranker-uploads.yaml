# Serves an added model, and captures uploaded files. No row expires, and only `deploy labels` makes a version.
version: 3
name: ranker
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  serve:
    deploy:
      name: ranker
      model: ranker@champion
      run: exec python3 predict.py 2>/dev/null
      ready: { path: /quality, within: 5m }
      keep-warm: 1s
      drain: 1s
      capture: { to: photos, every: 36500d, keep: 36500d, files: { sample: 100%, max-size: 1MB } }
