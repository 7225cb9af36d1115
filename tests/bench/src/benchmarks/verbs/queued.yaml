# The cluster has no GPU, so these shards wait.
version: 3
name: queued
stages:
  wait:
    inputs: { parts: "dataset://parts" }
    for-each: parts
    run: "true"
    resources: { gpu: 1 }
