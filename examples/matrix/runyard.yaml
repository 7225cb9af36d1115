# A parameter grid: three seeds times two suites, with one combination excluded and at most four tasks at a time.
# The scripts use only the standard library, so no Python environment is built.
version: 3
name: matrix

stages:
  score:
    run: python3 score.py --out out
    matrix:
      axes: { seed: [0, 1, 2], suite: [clean, noisy] }
      exclude: [{ seed: 2, suite: noisy }]
      max-parallel: 4
    resources: { cpu: 0.25 }
    outputs: { score: out }

  table:
    run: python3 table.py "$RUNYARD_INPUT_SCORES"
    inputs: { scores: score.score }        # one directory per task, named after its label
    resources: { cpu: 0.25 }
