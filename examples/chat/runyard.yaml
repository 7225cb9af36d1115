# Serves a small language model. A new revision takes over in steps, and is rolled back if it is slower.
version: 3
name: chat

params:
  delay: 0.0                        # seconds that the server waits before each answer

stages:
  serve:
    python: requirements.txt
    resources: { cpu: 0.5 }
    env: { OMP_NUM_THREADS: "1" }
    code: [serve.py, warmup.jsonl]
    deploy:
      name: chat
      model: chat@champion
      run: python serve.py --delay "$RUNYARD_PARAM_DELAY"
      ready: { path: /health, within: 15m, warm-up: warmup.jsonl }
      rollout:
        strategy: canary
        steps: [25%, 50%, 100%]
        hold: 5m
      watch:
        first-byte: { quantile: 50%, tolerance: 25% }   # the time to the first token
        latency: { quantile: 50%, tolerance: 25% }
      gateway: { max-concurrency: 4, max-queue: 16, queue-timeout: 10s }
