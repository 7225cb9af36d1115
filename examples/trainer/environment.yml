channels: [conda-forge]
dependencies:
  - python=3.11
  - pytorch=*=cpu_generic*   # on GPU hosts, use pytorch-gpu and give the stages `gpu: 1`
  - pip
  - pip:
      - transformers>=5,<6
      - accelerate
      - fastapi
      - uvicorn
