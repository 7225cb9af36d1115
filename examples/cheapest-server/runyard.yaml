# Finds the fastest quantization and flags that keep a language model's quality, and releases them if they are no worse than the live server.
version: 3
name: cities

defaults:
  resources: { cpu: 0.5 }

stages:
  data:
    run: python3 make_orders.py
    outputs: { validation: validation, test: test }

  convert:
    python: requirements.txt
    run: python convert.py
    inputs:
      model: { from: "hf://HuggingFaceTB/SmolLM2-135M-Instruct@main", include: ["*.json", "*.safetensors"] }
    outputs: { gguf: out }

  quantize:
    conda: llama.yml
    run: |
      mkdir out
      quantize() { llama-quantize "${@:3}" "$RUNYARD_INPUT_GGUF/model.gguf" "out/$1.gguf" "$2" 2>&1 | tail -n 5; }
      for type in Q8_0 Q4_0 Q2_K; do quantize "$type" "$type"; done
      # Without half of its 30 layers, the model is fast, and useless.
      quantize pruned Q8_0 --prune-layers 10,11,12,13,14,15,16,17,18,19,20,21,22,23,24
    inputs: { gguf: convert.gguf }
    outputs: { models: out }

  search:
    inputs: { models: quantize.models, orders: data.validation }   # no trial can read the test
    env: { WEIGHTS: "${{ params.weights }}", KV_CACHE: "${{ params.kv_cache }}" }
    server:
      conda: llama.yml
      run: >-
        llama-server --model "$RUNYARD_INPUT_MODELS/$WEIGHTS.gguf" --host "$HOST" --port "$PORT" --alias "$WEIGHTS/$KV_CACHE"
        --cache-type-k "$KV_CACHE" --cache-type-v "$KV_CACHE" --flash-attn on
        --temp 0 --threads 1 --parallel 1 --ctx-size 512 --verbosity 2
      ready: /health
    run: python3 measure.py && mkdir out && cp "$RUNYARD_INPUT_MODELS/$WEIGHTS.gguf" out/model.gguf
    code: [measure.py, client.py]   # otherwise every file would count as its server's
    outputs: { model: { path: out, type: model } }
    tune:
      method: grid
      metric: { name: score, goal: max }
      parameters:
        weights: { values: [Q4_0, Q2_K, pruned] }
        kv_cache: { values: [f16, q8_0] }
      parallel: 1   # trials that share a machine would slow each other down

  eval:
    evaluates: { model: search.best.model }
    server: production
    inputs: { orders: data.test }
    run: python3 evaluate.py
    code: [evaluate.py, client.py]
    results: rows.csv
    cache: false   # times the live server again, instead of trusting another day's figures

  # 60 orders can only rule out a large loss. With more of them, narrow both margins.
  gate:
    gate:
      checks:
        quality: { metric: correct, min: 0.8, margin: 10pt }
        latency: { metric: latency_ms, stat: p50, margin: 20% relative }
      promote: { to: cities@champion }

  production:
    conda: llama.yml
    code: [llama.yml]
    env: { WEIGHTS: "${{ search.best.params.weights }}", KV_CACHE: "${{ search.best.params.kv_cache }}" }
    deploy:
      name: cities
      model: cities@champion
      run: >-
        llama-server --model "$RUNYARD_MODEL/model.gguf" --host "$HOST" --port "$PORT" --alias "$WEIGHTS/$KV_CACHE"
        --cache-type-k "$KV_CACHE" --cache-type-v "$KV_CACHE" --flash-attn on
        --temp 0 --threads 1 --parallel 1 --ctx-size 512 --verbosity 2
      ready: /health
      keep-warm: 0s   # in production, keep the default
