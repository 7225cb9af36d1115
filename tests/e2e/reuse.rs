//! Tests `runyard run --reuse`, which runs today's code on an earlier run's results.

use runyard_harness::{Cluster, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

const PIPELINE: &str = r#"version: 3
name: mend
params: { lr: 0.1 }
stages:
  train: { run: sh train.sh, inputs: { rows: "file:rows.csv" }, outputs: { model: model } }
  pack:
    run: sh pack.sh
    inputs: { model: train.model }
    outputs: { model: { path: packed, type: model, register: mended } }
"#;

#[test]
fn fixed_stage_runs_on_the_earlier_model_which_no_later_run_restores() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("mend");
    let says = |args: &str, code, texts: &[&str]| {
        let output = cluster.cli(&folder, &Vec::from_iter(args.split(' '))).exits(code).to_string();
        assert!(texts.iter().all(|text| output.contains(text)), "{texts:?} in {output}");
    };
    write_files(&folder, &[("runyard.yaml", PIPELINE), ("rows.csv", "a\n")]);
    write_files(&folder, &[("train.sh", "echo old weights > model"), ("pack.sh", "exit 1")]);
    says("run -p lr=0.2", 1, &["runyard run --from pack --reuse mend-1 -p lr=0.2"]);
    says("why mend-1", 0, &["runyard run --from pack --reuse mend-1"]);

    let pack = "tee packed < inputs/model/model";
    write_files(&folder, &[("train.sh", "echo new weights > model"), ("pack.sh", pack)]);
    says("plan --from pack", 0, &["add `--reuse mend-1`"]);
    says("plan --from pack --reuse mend-1", 0, &["reused from mend-1"]);
    says("run --from pack --reuse mend-1", 0, &["old weights", "lr=0.2, not 0.1"]);
    says("lineage mended@1", 0, &["reused:mend-1/train", "file:rows.csv"]);
    says("run --repeat mend-2 --no-cache", 0, &["old weights"]);
    says("reproduce mended@1", 0, &["repeats pack of mend-2"]);

    says("run", 0, &["new weights"]);
}
