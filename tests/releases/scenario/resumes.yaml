# Saves a checkpoint directory with two steps and a link, and fails. A retry finds the whole directory and succeeds.
version: 2
name: resumes
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  train:
    cache: false
    checkpoint: { path: ckpt/ }
    run: |
      if [ -L ckpt/last ]; then echo "resumed from $(cat ckpt/last/weights), after $(cat ckpt/step-1/weights)"; exit 0; fi
      for step in 1 2; do
        mkdir -p "ckpt/step-$step"
        echo "step $step" > "ckpt/step-$step/weights"
        ln -sfn "step-$step" ckpt/last
        touch "ckpt/step-$step/.done"
      done
      exit 3
