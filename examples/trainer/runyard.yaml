# Routes support tickets: fine-tunes a small pretrained encoder with the Hugging Face Trainer, gates it on
# macro-F1 and serves it with FastAPI. The training code knows nothing about Runyard.
version: 3
name: tickets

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
    checkpoint: out/                # the Trainer's output_dir
    outputs:
      model: { path: out, type: model, exclude: ["checkpoint-*/", "runs/"] }

  eval:
    evaluates: { model: train.model }
    run: python evaluate.py --model "$RUNYARD_INPUT_MODEL"
    code: [evaluate.py, predict.py]
    inputs: { data: { from: data.data, at: data } }
    test: { inputs: [data], files: [evaluate.py] }
    results: rows.csv

  gate:
    gate:
      checks:
        quality: { metric: f1_macro, min: 0.8, margin: 2pt }
      promote: { to: tickets@champion }

  serve:
    resources: { cpu: 0.25 }
    deploy:
      name: tickets
      model: tickets@champion
      run: uvicorn serve:app --host "$HOST" --port "$PORT"
      ready: /ready
