//! Tests `seeds:` from the pipeline file to the champion's siblings.

use super::*;

/// The exit code of `runyard run` for an inconclusive gate.
const INCONCLUSIVE: i32 = 9;

/// The model is a seed's predictions, which are in `models/SEED.csv`.
const PIPELINE: &str = r#"version: 3
name: churn
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    seeds: 2
    code: ["models/**"]
    run: mkdir out && cp "models/$RUNYARD_SEED.csv" out/rows.csv
    outputs: { model: { path: out, type: model } }
  export:
    inputs: { model: train.model }
    code: [eval.sh]
    run: mkdir out && cp "$RUNYARD_INPUT_MODEL/rows.csv" out/
    outputs: { model: { path: out, type: model } }
  eval: { evaluates: { model: export.model }, code: [eval.sh], run: sh eval.sh, results: rows.csv }
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.5, margin: 10pt } }
      inconclusive: block
      promote: { model: export.model, to: churn@champion }
"#;

/// Writes the models of the seeds, each with this number of wrong examples out of 2,000.
fn write_models(project: &Project, wrong_by_seed: [usize; 3]) {
    for (wrong, seed) in wrong_by_seed.into_iter().zip(1..) {
        let path = format!("models/{seed}.csv");
        write_files(&project.folder, &[(&path, &rows(0..2_000, wrong))]);
    }
}

fn cached<const N: usize>(run: &Value, stages: [&str; N]) -> [Option<bool>; N] {
    stages.map(|stage| tasks(run, stage).first().map(|task| task["cached"] == true))
}

fn sibling_count(record: &Value, side: &str) -> usize {
    record[side]["siblings"].as_array().map_or(0, Vec::len)
}

#[test]
fn gate_judges_all_seeds_promotes_the_first_and_judges_its_siblings_again() {
    let project = Project::new("", COPY_ROWS);
    write_models(&project, [204, 200, 202]);
    let first = project.run(&[("runyard.yaml", PIPELINE)], PASSED);

    // A further seed reuses the finished ones, and joins the version that exists.
    let three_seeds = PIPELINE.replace("seeds: 2", "seeds: 3");
    let more = project.run(&[("runyard.yaml", &three_seeds)], PASSED);
    let stages = ["train", "train-seed2", "eval-seed2", "eval.champion-seed2", "train-seed3"];
    assert_eq!(cached(&more, stages), [true, true, true, true, false].map(Some));

    let model =
        project.cluster.cli(&project.folder, &["models", "get", "churn", "-o", "json"]).json();
    let [version] = model["versions"].as_array().expect("versions").as_slice() else {
        panic!("{model}")
    };
    assert_eq!(version["root"], tasks(&first, "export")[0]["outputs"][0]["root"]);
    assert_eq!(version["siblings"][1]["task"], "churn-2/export-seed3", "{version}");

    // The next generation is compared with all three.
    write_models(&project, [104, 100, 102]);
    let next = project.run(&[], PASSED);
    assert_eq!(cached(&next, ["eval.champion-seed3", "eval-seed3"]), [true, false].map(Some));
    let record = project.record(&next);
    assert_eq!(["candidate", "champion"].map(|side| sibling_count(&record, side)), [2, 2]);

    // A good first seed does not carry the others.
    write_models(&project, [50, 900, 1_100]);
    let stored = three_seeds.replace("if-none: absolute", "stored: allow");
    let lucky = project.run(&[("runyard.yaml", &stored)], INCONCLUSIVE);
    assert_eq!(sibling_count(&project.record(&lucky), "champion"), 2);
    assert_eq!(project.champion(), 2);
}
