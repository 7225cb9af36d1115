# A shop's assistant: fine-tunes a small language model, quantises it, and tests it through the server that will answer users.
version: 3
name: chat

defaults:
  resources: { cpu: 0.5 }
  env: { OMP_NUM_THREADS: "1" }

stages:
  train:
    python: requirements.txt
    run: python train.py
    inputs:
      base: { from: "hf://HuggingFaceTB/SmolLM2-135M-Instruct@main", include: ["*.json", "*.safetensors"] }
      liked: { from: dataset://chats, rows: { min-score: 1 }, optional: true }
    outputs: { model: { path: out, type: model } }

  convert:
    python: requirements.txt
    run: python convert.py
    inputs: { model: train.model }
    outputs: { gguf: out }

  quantize:
    conda: llama.yml
    run: mkdir -p out && llama-quantize "$RUNYARD_INPUT_GGUF/model.gguf" out/model.gguf Q8_0
    inputs: { gguf: convert.gguf }
    outputs: { model: { path: out, type: model } }

  eval-original:
    evaluates: { model: train.model }
    python: requirements.txt
    run: python evaluate_original.py
    code: [evaluate_original.py, scoring.py, test.csv, prompt.jinja]
    results: rows.csv

  eval:
    evaluates: { model: quantize.model }
    server: production
    python: requirements.txt
    run: python evaluate.py
    code: [evaluate.py, scoring.py, test.csv]
    results: rows.csv

  # 24 questions can only rule out a large loss. With more of them, narrow both margins.
  matches-original:
    gate:
      results: eval
      against: { results: eval-original }
      checks: { answers: { metric: correct, margin: 30pt } }

  gate:
    gate:
      results: eval
      checks: { answers: { metric: correct, min: 0.2, margin: 30pt } }
      promote: { to: chat@champion }

  production:
    conda: llama.yml
    code: [prompt.jinja]
    deploy:
      name: chat
      model: chat@champion
      run: >-
        llama-server --model "$RUNYARD_MODEL/model.gguf" --host "$HOST" --port "$PORT"
        --chat-template-file prompt.jinja --temp 0 --threads 1 --parallel 1 --ctx-size 512
      ready: /health
      watch: { quality: false, drift: false }   # these need labels and tabular requests
      keep-warm: 0s
      capture: { to: chats, every: 5s }   # in production, keep the defaults of `every` and `keep-warm`
