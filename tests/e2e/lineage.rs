//! Tests `runyard lineage` and `runyard reproduce` on versions that real runs made.

use std::time::Duration;

use runyard_harness::{Cluster, write_files};
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(60);

/// Cleans a dataset, fine-tunes a base model on it in a sweep, and deploys the result.
const TUNE: &str = r#"version: 3
name: tune
params: { greeting: hello }
stages:
  clean:
    resources: { cpu: 0.1 }
    inputs: { raw: "dataset://raw@latest" }
    outputs: { rows: { path: out, register: tidy } }
    run: mkdir out; sort "$RUNYARD_INPUT_RAW/rows.csv" > out/rows.csv
  search:
    resources: { cpu: 0.1 }
    inputs: { rows: clean.rows, base: "model://base@stable" }
    outputs: { model: out }
    tune:
      method: grid
      confirm: 1
      metric: { name: loss, goal: min }
      parameters: { x: { values: [3, 1, 2] } }
    run: sh train.sh
  export:
    resources: { cpu: 0.1 }
    inputs: { model: search.best.model }
    env: { SCORE: "${{ search.best.value }}" }
    outputs: { model: { path: out, type: model, register: tuned } }
    run: mkdir out; cat "$RUNYARD_INPUT_MODEL/weights" > out/weights; echo "$RUNYARD_PARAM_GREETING $SCORE" >> out/weights
  serve:
    needs: export
    resources: { cpu: 0.1 }
    deploy:
      name: shop
      model: tuned@1
      run: exec python3 -S -m http.server --bind "$HOST" "$PORT" --directory "$RUNYARD_MODEL"
      ready: { path: /weights, within: 1m }
"#;

const TRAIN: &str = r#"mkdir out
cat "$RUNYARD_INPUT_ROWS/rows.csv" "$RUNYARD_INPUT_BASE/weights" > out/weights
echo "$RUNYARD_PARAM_X $RUNYARD_TRIAL $RUNYARD_TRIAL_SEED" >> out/weights
echo "{\"loss\": $RUNYARD_PARAM_X.$RUNYARD_TRIAL_SEED}" >> "$RUNYARD_METRICS"
"#;

const NOISY: &str = r#"version: 3
name: noisy
stages:
  train:
    resources: { cpu: 0.1 }
    outputs: { model: { path: out, type: model, register: noisy } }
    run: mkdir out; echo fixed > out/config; head -c 16 /dev/urandom > out/weights
"#;

fn json(cluster: &Cluster, args: &[&str], exit: i32) -> Value {
    cluster.cli(cluster.root(), &[args, &["-o", "json"]].concat()).exits(exit).json()
}

fn add_inputs(cluster: &Cluster, rows: &str, weights: &str) {
    let (raw, base) = (cluster.folder("raw"), cluster.folder("base"));
    write_files(&raw, &[("rows.csv", rows)]);
    write_files(&base, &[("weights", weights)]);
    cluster.cli(&raw, &["datasets", "add", "raw", "."]).exits(0);
    cluster.cli(&base, &["models", "add", "base", ".", "--alias", "stable"]).exits(0);
}

fn field<'a>(items: &'a Value, name: &str) -> Vec<&'a str> {
    items.as_array().expect("a list").iter().filter_map(|item| item[name].as_str()).collect()
}

#[test]
fn lineage_links_data_to_deployments_and_reproduction_uses_the_recorded_inputs() {
    let cluster = Cluster::builder(env!("CARGO_BIN_EXE_runyard")).agents(1).gateway().start();
    add_inputs(&cluster, "b\na\n", "first\n");
    let code = cluster.folder("code");
    write_files(&code, &[("runyard.yaml", TUNE), ("train.sh", TRAIN)]);
    cluster.cli(&code, &["run", "--wait", "--param", "greeting=recorded"]).exits(0);
    add_inputs(&cluster, "later\n", "second\n");

    let served = json(&cluster, &["lineage", "shop"], 0);
    let sources = ["model://tuned@1", "dataset://raw@1", "dataset://tidy@1", "model://base@1"];
    assert_eq!(field(&served["upstream"], "id"), sources);
    let users = json(&cluster, &["lineage", "raw@1"], 0);
    let users = field(&users["downstream"], "id");
    assert_eq!(users, ["dataset://tidy@1", "model://tuned@1", "deployment://shop@1"]);
    assert_eq!(json(&cluster, &["lineage", "raw@latest"], 0)["downstream"], json!([]));
    let tree = cluster.cli(&code, &["lineage", "base@1"]).exits(0).stdout;
    assert!(tree.contains("Used by\n└─ model://tuned@1"), "{tree}");
    assert!(tree.contains("\n   └─ deployment://shop@1  serving, run tune-1"), "{tree}");

    let report = json(&cluster, &["reproduce", "tuned@1"], 0);
    assert_eq!(field(&report["outputs"], "verdict"), ["same"; 3], "{report}");
    let again = cluster.wait_over("tune-2", PATIENCE);
    assert_eq!(field(&again["stages"], "name"), ["clean", "search", "export"]);
    assert!(!again.to_string().contains(r#""cached":true"#), "{again}");
    assert_eq!(json(&cluster, &["reproduce", "tune-2"], 0), report);
    let added = cluster.cli(&code, &["reproduce", "base@1"]);
    assert!(added.stderr.contains("was added by a user"), "{}", added.stderr);

    write_files(&code, &[("runyard.yaml", NOISY)]);
    cluster.cli(&code, &["run", "--wait"]).exits(0);
    let report = json(&cluster, &["reproduce", "noisy@1"], 1);
    assert_eq!(report["verdict"], "different");
    assert_eq!(report["outputs"][0]["changed_files"], json!(["weights"]));
    // The cache still holds the original result, so this run registers nothing new either.
    cluster.cli(&code, &["run", "--wait"]).exits(0);
    let registered = &cluster.wait_over("noisy-3", PATIENCE)["registered"];
    assert_eq!(registered["train.model"], "same as model://noisy@1");
}
