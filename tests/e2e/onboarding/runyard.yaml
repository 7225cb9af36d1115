version: 3
name: tumours

params:
  trees: { type: int, default: 30 }
  depth: { type: int, default: 6 }

defaults:
  python: requirements.txt

stages:
  train:
    run: python train.py --trees "$RUNYARD_PARAM_TREES" --depth "$RUNYARD_PARAM_DEPTH"
    inputs: { data: { from: "file:data", at: data } }
    outputs: { model: { path: out, type: model } }

  eval:
    evaluates: { model: train.model }
    run: python eval.py --model "$RUNYARD_INPUT_MODEL"
    inputs: { data: { from: "file:data", at: data } }
    code: [eval.py]

  gate:
    gate:
      results: eval
      against: { model: tumours@champion, if-none: absolute, anchor: { margin: 3pt } }
      inconclusive: ask
      checks:
        correct: { metric: correct, min: 0.5, margin: 2pt }
      promote: { model: train.model, to: tumours@champion }
