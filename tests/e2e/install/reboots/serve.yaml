version: 3
name: serve
stages:
  serve:
    resources: { cpu: 0.25, labels: { host: b } }
    deploy:
      name: shop
      model: shop@1
      public: true
      run: exec python3 -m http.server --bind $HOST --directory $RUNYARD_MODEL $PORT
