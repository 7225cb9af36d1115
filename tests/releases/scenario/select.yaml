# Copies the labelled rows of the captured traffic to its output.
version: 2
name: select
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  copy:
    inputs:
      traffic: { from: "dataset://traffic", rows: labelled }
    run: mkdir -p out && cp "$RUNYARD_INPUT_TRAFFIC"/*.parquet out/
    outputs: { rows: out }
