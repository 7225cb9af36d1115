# Runs for each version of a dataset, and notifies if it cannot. The recorder sets the version.
version: 1
name: counts
defaults: { resources: { cpu: 0.1, memory: 64MB } }
triggers:
  dataset: [reviews]
notify: { url: HOOK_URL, format: json, signing-key: HOOK_KEY, events: [run-failed] }
stages:
  count:
    inputs: { reviews: "dataset://reviews@latest" }
    run: wc -l < "$RUNYARD_INPUT_REVIEWS/rows.txt" > count
    outputs: { count: count }
