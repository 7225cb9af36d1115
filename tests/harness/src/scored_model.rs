//! A trivial model pipeline whose versions are compared with each other, without any real training.

const PIPELINE: &str = r#"version: 3
name: NAMED
params:
  kind: { type: string, default: good }
defaults:
  resources: { cpu: 0.1 }
stages:
  train:
    run: mkdir m && echo "$RUNYARD_PARAM_KIND" > m/kind && cp rows.csv m/rows.csv
    outputs: { model: { path: m, type: model } }
  eval:
    evaluates: { model: train.model }
    run: cp "$RUNYARD_INPUT_MODEL/rows.csv" rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: NAMED@champion, if-none: absolute }
      checks:
        score: { metric: score, goal: max, min: 0.5, margin: 0.02 }
      promote: { model: train.model, to: NAMED@champion }
"#;

/// An extra stage for the pipeline of the model `served`. It deploys the model under that name,
/// with a server that serves its files.
pub const SERVED: &str = r#"  serve:
    needs: gate
    deploy:
      name: served
      model: served@champion
      run: exec python3 -S -u -m http.server --bind "$HOST" "$PORT" --directory "$RUNYARD_MODEL"
      ready: { path: /rows.csv, within: 1m }
"#;

/// Returns a pipeline that registers a version of `model`, followed by the YAML in `stages`. The
/// model is a directory with the run's parameter in `kind` and the repository's `rows.csv`, which
/// doubles as its evaluation results.
pub fn scored_model_pipeline(model: &str, stages: &str) -> String {
    PIPELINE.replace("NAMED", model) + stages
}

/// Returns a `rows.csv` with the scores of 200 examples, nine in ten of which are 1.
pub fn scored_model_rows() -> String {
    let rows = (0..200).map(|id| format!("{id},{}\n", u32::from(id % 10 != 0)));
    std::iter::once("example_id,score\n".to_owned()).chain(rows).collect()
}
