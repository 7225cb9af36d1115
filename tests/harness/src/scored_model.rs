//! A model whose versions are judged against each other, with nothing to learn.

const PIPELINE: &str = r#"version: 1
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
        score: { metric: score, min: 0.5, margin: 0.02 }
      promote: { model: train.model, to: NAMED@champion }
"#;

/// A further stage of such a pipeline for the model `served`: it is deployed under its name, by a server that has its files.
pub const SERVED: &str = r#"  serve:
    needs: gate
    deploy:
      name: served
      model: served@champion
      run: exec python3 -u -m http.server --bind "$HOST" "$PORT" --directory "$RUNYARD_MODEL"
      ready: { path: /rows.csv, within: 1m }
"#;

/// A pipeline whose run registers a version of `model`: a folder with its parameter in `kind`, and the repository's
/// `rows.csv`, which is also what its examples scored. Other stages may follow, as they stand in the file.
pub fn scored_model_pipeline(model: &str, stages: &str) -> String {
    PIPELINE.replace("NAMED", model) + stages
}

/// Such a `rows.csv`: what 200 examples scored, nine in ten of them 1.
pub fn scored_model_rows() -> String {
    let rows = (0..200).map(|id| format!("{id},{}\n", u32::from(id % 10 != 0)));
    std::iter::once("example_id,score\n".to_owned()).chain(rows).collect()
}
