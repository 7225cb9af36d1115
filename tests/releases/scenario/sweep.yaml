# A sweep whose loss is its parameter. No stage uses the result, so the sweep can be extended.
version: 2
name: sweep
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  search:
    resources: { gpu: 0.5, cpu: 0.1, memory: 64MB }
    run: |
      echo "{\"step\": 1, \"loss\": $RUNYARD_PARAM_LR}" >> "$RUNYARD_METRICS"
    tune:
      metric: { name: loss, goal: min }
      parameters:
        lr: { distribution: log_uniform_values, min: 0.01, max: 0.9 }
      trials: 2
      parallel: 2
