# Runs for each version of a dataset, and registers an output that has links to a file and to a directory.
version: 2
name: clean
defaults: { resources: { cpu: 0.1, memory: 64MB } }
triggers:
  dataset: [reviews]
stages:
  clean:
    inputs: { reviews: "dataset://reviews@latest" }
    run: |
      mkdir -p out/parts
      tr a-z A-Z < "$RUNYARD_INPUT_REVIEWS/rows.txt" > out/parts/rows.txt
      ln -s parts/rows.txt out/latest.txt
      ln -s parts out/current
    outputs: { rows: { path: out, register: cleaned } }
