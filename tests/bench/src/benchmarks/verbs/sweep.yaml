version: 3
name: sweep
stages:
  search:
    run: 'echo "{\"loss\": $RUNYARD_PARAM_X}" >> "$RUNYARD_METRICS"'
    tune:
      method: random
      metric: { name: loss, goal: min }
      parameters: { x: { distribution: uniform, min: 0, max: 1 } }
      trials: TRIALS
      parallel: 2
