# Data-parallel training on two nodes, using only the standard library. Each worker has half of the data, and a
# ring of TCP connections sums the gradients. It runs on `runyard dev`, whose two agents act as two nodes.
version: 3
name: two-nodes

stages:
  train:
    run: python3 train.py --out out
    nodes: 2
    network: local
    resources: { cpu: 0.5, gpu: 1 }
    timeout: 10m
    outputs: { model: { path: out, type: model } }
