//! Runs a day that failed in the project `shards`, whose pipeline has a task for each of three days.

use runyard_harness::write_files;

use crate::cluster::RecordedCluster;
use crate::ranker::Ranker;

const FAILED_DAY: &str = "2026-03-04";

pub(crate) fn assert_failed_day_runs_only_its_new_shard(cluster: &RecordedCluster) {
    let client = Ranker::new(cluster, "shards");
    let lists_failed_day = || client.json("pipelines")["notes"].to_string().contains(FAILED_DAY);
    assert!(lists_failed_day());

    client.cli("datasets pull events --into ../events").exits(0);
    write_files(&cluster.path("events"), &[(&format!("dt={FAILED_DAY}/rows.txt"), "day 4\n")]);
    client.cli("datasets add events ../events").exits(0);
    client.cli(&format!("run -f shards.yaml --days day={FAILED_DAY}")).exits(0);

    let run = client.json("describe shards-4");
    let tasks = run["stages"][0]["tasks"].as_array().expect("shards");
    assert!(tasks.iter().map(|task| &task["cached"]).eq([true, true, false]), "{run:#}");
    client.assert_logged("shards-4/join", "DAY 2\nDAY 3\nDAY 4");
    assert!(!lists_failed_day());
}
