# Prints the secret's checksum and the names of the variables that a stage receives.
version: 1
name: probe
params:
  label: { type: string, default: probe }
secrets: [API_KEY]
defaults: { resources: { cpu: 0.1, memory: 64MB } }
stages:
  probe:
    cache: false
    secrets: [API_KEY]
    inputs: { model: "model://churn@champion" }
    resources: { gpu: 1, cpu: 0.1, memory: 64MB }
    run: |
      echo "secret $(printf %s "$API_KEY" | sha256sum)"
      echo "label $RUNYARD_PARAM_LABEL"
      echo "model $(cat "$RUNYARD_INPUT_MODEL/quality")"
      env | grep -E '^(RUNYARD_|CUDA_|MASTER_|(LOCAL_|NODE_)?(RANK|WORLD_SIZE)=)' | sed 's/=.*//; s/^/variable /' | sort
