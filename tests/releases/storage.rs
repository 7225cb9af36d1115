//! Collects the blob store that a release wrote, once an admin turns collection on, and again with a retention.

use runyard_harness::wait_for;

use crate::answers::RecordedAnswer;
use crate::cluster::{RecordedCluster, TIMEOUT};
use crate::gates::assert_decisions_recompute;
use crate::release::{Release, read_tree};
use crate::stored::assert_logs_and_outputs;

#[test]
fn upgraded_cluster_collects_only_after_finalize_and_expires_nothing_until_a_retention_is_set() {
    let release = Release::all().into_iter().find(|release| release.version == "0.1.0");
    let release = release.expect("the recording of 0.1.0");
    let mut cluster = RecordedCluster::unpack(&release);
    cluster.start_server("server");
    // The leader has raised the state, but only an operator turns collection on.
    for _ in ["first start", "restart"] {
        assert!(cluster.json("cluster status")["state_version"].as_u64() >= Some(8));
        let refused = cluster.cli("storage gc --grace 0").exits(6).stderr;
        assert!(refused.contains("runyard cluster finalize"), "{refused}");
        cluster.stop();
        cluster.start_server("server");
    }
    cluster.cli("storage check").exits(0);

    cluster.finalize();
    let retention = cluster.json("storage retention");
    let rules = retention["rules"].as_array().expect("rules");
    // No release before 0.3.0 stored partial outputs.
    let expiring = rules.iter().filter(|rule| !rule["keep_ms"].is_null()).map(|rule| &rule["kind"]);
    assert!(rules.len() == 5 && expiring.eq(["partial"]), "{retention}");
    cluster.cli("storage gc --grace 0").exits(0);
    cluster.cli("storage check").exits(0);
    // After the restart, nothing can come from memory.
    cluster.stop();
    cluster.start_server("server");
    wait_for("the archived runs", TIMEOUT, || {
        let output = cluster.cli("describe churn-3");
        (output.code == Some(0)).then_some(()).ok_or(output.stderr)
    });
    assert_logs_and_outputs(&cluster, &release);

    cluster.cli("storage retention --outputs 1s --checkpoints 1s --logs 1s --cache 1s").exits(0);
    let report = cluster.json("storage gc --project default --grace 0");
    assert!(report["items"][0]["freed_bytes"].as_u64() > Some(0), "{report}");
    cluster.cli("storage check").exits(0);
    for (command, code) in
        [("artifacts get churn-3", 5), ("logs churn-1/train", 5), ("retry fails-2", 6)]
    {
        let refused = cluster.cli(command).exits(code).stderr;
        assert!(refused.contains("expired"), "{command}: {refused}");
    }
    // These two runs made the model's versions.
    fs_err::remove_dir_all(cluster.path("outputs")).expect("removed");
    for run in ["churn-1", "churn-2"] {
        cluster.cli(&format!("artifacts get {run} --into ../outputs/{run}")).exits(0);
        let folder = format!("outputs/{run}");
        assert_eq!(read_tree(&cluster.path(&folder)), read_tree(&release.path(&folder)), "{run}");
    }
    let mut answers: Vec<RecordedAnswer> = release.json("answers.json");
    answers.retain(|answer| answer.command == "gate show churn-2");
    assert_decisions_recompute(&cluster, &release, &answers);
}
