# The same training on two nodes: runyard run -f two-nodes.yaml
version: 3
name: tickets-distributed

params:
  steps: { default: 120, min: 1 }

defaults:
  conda: environment.yml

stages:
  data:
    run: python make_data.py --out data
    outputs: { data: data }

  train:
    run: python train.py --steps "$RUNYARD_PARAM_STEPS"
    inputs: { data: { from: data.data, at: data } }
    nodes: 2
    network: local                  # the network of `runyard dev`
    launch: torchrun
    checkpoint: out/
    outputs:
      model: { path: out, type: model, exclude: ["checkpoint-*/", "runs/"] }
