# Has a task for each day of a window. A day without data fails.
version: 3
name: shards
params: { day: unset }
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  upper:
    code: [features.sh]
    inputs:
      events: { from: "dataset://events", include: ["dt=${{ days(params.day, 3) }}/"] }
    for-each: events
    run: mkdir -p out && cat "$RUNYARD_INPUT_EVENTS"/*/rows.txt | tr a-z A-Z > out/rows.txt
    outputs: { rows: out }
  join:
    inputs: { rows: upper.rows }
    run: cat "$RUNYARD_INPUT_ROWS"/*/rows.txt
