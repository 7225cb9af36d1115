# Fails after it has written a part of its output.
version: 2
name: partial
params:
  rows: { type: int, default: 1 }
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  export:
    run: |
      mkdir -p out
      echo "stopped after row $RUNYARD_PARAM_ROWS" > out/rows.txt
      exit 3
    outputs: { rows: out }
