# Saves a checkpoint and fails. A retry resumes from the checkpoint and succeeds.
version: 1
name: fails
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  train:
    cache: false
    checkpoint: { path: ckpt/ }
    run: |
      if [ -e ckpt/step-7 ]; then echo "resumed from $(cat ckpt/step-7)"; exit 0; fi
      mkdir -p ckpt && echo "step 7" > ckpt/.partial && mv ckpt/.partial ckpt/step-7
      sleep 3
      echo "out of luck" >&2
      exit 3
  report: { needs: train, run: "true" }
