//! Uses a release's captured traffic and traffic history.
//!
//! The request `rN` is that of the customer `cN`. The first three are rows, of which `r2` has no
//! label. `r4` is in a pending segment, and `r5` and its label are in the gateway's spool.

use std::sync::Arc;

use runyard_harness::wait_for;
use serde_json::Value;

use crate::cluster::{RecordedCluster, TIMEOUT};
use crate::ranker::Ranker;
use crate::release::read_tree;

const GET_DEPLOYMENT: &str = "deploy get ranker --project capture";
const COLUMNS: [&str; 4] = ["request_id", "age", "answer.prediction", "label"];

pub(crate) fn assert_traffic_becomes_labelled_rows(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "capture");
    ranker.cli("datasets pull traffic --into ../recorded-rows").exits(0);
    assert_eq!(read_rows(cluster, "recorded-rows"), ["r1,31,1,1", "r2,32,1,", "r3,33,1,0"]);

    cluster.wait_field(GET_DEPLOYMENT, "/capture/pending_records", 3);
    fs_err::write(cluster.path("labels.csv"), "customer,label\nc2,1\nc4,0\n").expect("written");
    assert_eq!(ranker.json("deploy labels ranker ../labels.csv")["matched"], 2);

    ranker.upgrade_and_submit("select.yaml", "");
    ranker.wait_succeeded("select-2");
    ranker.cli("artifacts get select-2/copy --into ../selected-rows").exits(0);
    let expected = ["r1,31,1,1", "r2,32,1,1", "r3,33,1,0", "r4,34,1,0", "r5,35,1,1"];
    assert_eq!(read_rows(cluster, "selected-rows"), expected);

    let deployment = cluster.wait_field(GET_DEPLOYMENT, "/live/quality/labelled_rows", 5);
    let accuracy = &deployment["live"]["quality"]["metrics"][0];
    assert_eq!(accuracy["at_promotion"]["value"], 0.8, "{accuracy:#}");
    assert_eq!(accuracy["recent"]["value"], 0.6, "{accuracy:#}");
}

/// The recorded coordinator had stopped before the fifth request.
pub(crate) fn assert_history_has_requests(cluster: &RecordedCluster) {
    const ROUTE: &str = "/api/v1/rpc/Models/GetDeploymentTraffic";
    wait_for("the traffic history", TIMEOUT, || {
        let body =
            cluster.https_request("POST", ROUTE, r#"{"project": "capture", "name": "ranker"}"#);
        let history: Value = serde_json::from_str(&body).expect("JSON");
        let samples = history["samples"].as_array().into_iter().flatten();
        let successes = samples.filter_map(|sample| sample["outcomes"]["success"].as_u64());
        if successes.sum::<u64>() == 4 { Ok(()) } else { Err(body) }
    });
}

/// Returns the sorted rows of the Parquet files in `folder`, each as its `COLUMNS` with commas.
pub(crate) fn read_rows(cluster: &RecordedCluster, folder: &str) -> Vec<String> {
    let files = read_tree(&cluster.path(folder)).into_iter();
    let mut rows = Vec::new();
    for (name, bytes) in files.filter(|(name, _)| name.ends_with(".parquet")) {
        let table = runyard_tables::preview(&name, Arc::new(bytes)).expect("a table");
        let position = |wanted| table.columns.iter().position(|column| column == wanted);
        assert_eq!(position("email"), None, "{name} has a dropped field");

        for row in &table.rows {
            rows.push(
                COLUMNS.map(|column| row[position(column).expect(column)].as_str()).join(","),
            );
        }
    }
    rows.sort();
    rows
}
