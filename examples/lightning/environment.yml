channels: [conda-forge]
dependencies:
  - python=3.11
  - pytorch=*=cpu_generic*   # on GPU hosts, use pytorch-gpu and give the stage `gpu: 1`
  - pip
  - pip:
      - lightning>=2.5,<3
      - scikit-learn
