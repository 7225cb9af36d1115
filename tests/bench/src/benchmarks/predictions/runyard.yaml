version: 3
name: churn
stages:
  train:
    run: echo 0 >weights
    inputs: { customers: dataset://customers }
    outputs: { model: { path: weights, type: model } }
  eval:
    evaluates: { model: train.model }
    run: cp test.csv rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      checks: { accuracy: { metric: accuracy, min: 0.5 } }
      promote: { model: train.model, to: churn@champion }
  release:
    needs: gate
    deploy:
      name: churn
      model: churn@champion
      publish: "true"
      capture: { to: scores, key: customer_id }
