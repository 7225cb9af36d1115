//! Tests TensorBoard event files and the MLflow endpoint in a container.

use runyard_harness::write_files;
use serde_json::json;

use super::podman::{IMAGE, Podman};
use super::{OVER, task};
use crate::tracking::run_logging_script;

const TRAIN: &str = r#"set -e
post() { wget -q -O - --header 'Content-Type: application/json' --post-data "$2" "$MLFLOW_TRACKING_URI/api/2.0/mlflow/$1"; }
run=$(post runs/create '{"experiment_id": "0"}' | sed 's/.*"run_id": *"\([^"]*\)".*/\1/')
post runs/log-metric '{"run_id": "'$run'", "key": "accuracy", "value": 0.5, "timestamp": 1, "step": 1}'
mkdir runs
cat events.bin > runs/events.out.tfevents.1.host
echo "at $MLFLOW_TRACKING_URI"
"#;

#[test]
#[ignore = "long: starts containers"]
fn container_logs_to_tensorboard_and_mlflow_unless_its_image_names_a_server() {
    const OWN: &str = "localhost/own:latest";
    let Some(podman) = Podman::here() else { return };
    podman.import_with(OWN, "own", &["ENV MLFLOW_TRACKING_URI=file:mlruns"]);
    let cluster = podman.cluster(1);
    let folder = cluster.folder("code");
    let pipeline = format!(
        "version: 3\nname: t\nstages:\n  train: {{ image: {IMAGE}, run: sh train.sh }}\n  \
         own: {{ image: {OWN}, run: 'echo \"at $MLFLOW_TRACKING_URI\"' }}\n"
    );
    write_files(&folder, &[("runyard.yaml", &pipeline), ("train.sh", TRAIN)]);
    run_logging_script(&folder, "timeless");
    cluster.cli(&folder, &["run", "-d"]).exits(0);
    let run = cluster.wait_over("t-1", OVER);
    let log = cluster.cli(&folder, &["logs", "t-1"]).stdout;
    assert!(log.contains("at ***") && log.contains("at file:mlruns"), "{log}");
    assert_eq!(task(&run, "train")["metrics"], json!({ "accuracy": 0.5, "loss": 0.25 }), "{log}");
}
