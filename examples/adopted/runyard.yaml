version: 3
name: wines

params:
  trees: { default: 50, min: 1, help: trees of the forest }
  depth: { default: 4, min: 1, help: the deepest that a tree may get }

defaults:
  python: requirements.txt

stages:
  train:
    run: python train.py --data "$RUNYARD_INPUT_DATA/wine.csv" --trees "$RUNYARD_PARAM_TREES" --depth "$RUNYARD_PARAM_DEPTH"
    inputs: { data: "file:data" }          # uploaded even though git ignores it
    outputs: { model: { path: out, type: model } }

  eval:
    evaluates: { model: train.model }
    inputs: { data: "file:data" }
    run: python eval.py --data "$RUNYARD_INPUT_DATA/wine.csv" --model "$RUNYARD_INPUT_MODEL"
    test: { inputs: [data], files: [eval.py] }   # eval.py selects and scores; the whole model is in the pickle
    results: rows.csv

  gate:
    gate:
      checks:
        accuracy: { min: 0.8, margin: 5pt }
      promote: { to: wines@champion }
