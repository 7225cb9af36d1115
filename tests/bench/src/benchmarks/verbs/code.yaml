# The pipeline beside the many files.
version: 3
name: code
stages:
  train:
    run: mkdir out && echo weights > out/model
    outputs: { model: { path: out, type: model, register: code } }
  eval:
    evaluates: { model: train.model }
    code: [runyard_eval.py, files]
    examples: { from: files, metric: accuracy }
