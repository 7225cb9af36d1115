//! Reads a release's MLflow runs and artifacts, and continues the run that it left open.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::answers::value_differences;
use crate::cluster::RecordedCluster;
use crate::release::Release;

const API: &str = "/mlflow/data/api/2.0/mlflow";

#[test]
fn mlflow_runs_and_artifacts_survive_collection_and_an_open_run_continues() {
    for release in Release::sampled_since("0.2.0") {
        let responses: BTreeMap<String, Value> = release.json("mlflow.json");
        let mut cluster = RecordedCluster::unpack(&release);
        cluster.start_server("server");
        // Unlike the HTTP requests below, a command waits for the leader.
        cluster.cli("ps").exits(0);
        release.assert_no_differences(&differences(&cluster, &responses));

        cluster.cli("storage gc --project data --grace 0").exits(0);
        cluster.stop();
        cluster.start_server("server");
        cluster.cli("storage check --project data").exits(0);
        release.assert_no_differences(&differences(&cluster, &responses));

        let mut runs = responses.values().map(|response| &response["run"]["info"]);
        let open_run = runs.find(|info| info["status"] == "RUNNING").expect("an open run");
        assert_run_continues(&cluster, open_run["run_id"].as_str().expect("an ID"));
    }
}

fn differences(cluster: &RecordedCluster, responses: &BTreeMap<String, Value>) -> Vec<String> {
    (responses.iter())
        .flat_map(|(route, recorded)| value_differences(recorded, &get(cluster, route), route, &[]))
        .collect()
}

fn assert_run_continues(cluster: &RecordedCluster, run_id: &str) {
    let point = json!({
        "run_id": run_id, "key": "loss", "value": 0.125, "step": 8, "timestamp": 1_700_000_000_008_u64,
    });
    cluster.https_request("POST", &format!("{API}/runs/log-metric"), &point.to_string());
    let end = json!({ "run_id": run_id, "status": "FINISHED" });
    cluster.https_request("POST", &format!("{API}/runs/update"), &end.to_string());

    let history =
        get(cluster, &format!("{API}/metrics/get-history?run_id={run_id}&metric_key=loss"));
    let points = history["metrics"].as_array().expect("points");
    let losses: Vec<_> = points.iter().filter_map(|point| point["value"].as_f64()).collect();
    assert_eq!(losses, [1.0, 0.5, 0.25, 0.125]);
}

fn get(cluster: &RecordedCluster, route: &str) -> Value {
    serde_json::from_str(&cluster.https_get(route)).expect("JSON")
}
