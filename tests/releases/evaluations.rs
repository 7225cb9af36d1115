//! Judges new models against a release's champions with `test:` and `server:`, which are pinned.
//!
//! The champion has the quality 80, to which its evaluation or its server adds 1.

use crate::cluster::RecordedCluster;
use crate::parallel::in_parallel;
use crate::ranker::Ranker;

/// A person pinned the alias.
pub(crate) fn assert_pinned_test_champions_are_replaced(cluster: &RecordedCluster) {
    in_parallel(["test-snapshot", "test-log"], |project| {
        let ranker = Ranker::new(cluster, project);
        // The recorder wrote this file after the snapshot's release, so it would change the code.
        if project == "test-snapshot" && cluster.release.is_since("0.6.0") {
            fs_err::remove_file(ranker.checkout.join("test.csv")).expect("removed");
        }
        ranker.cli("run -f ranker-test.yaml --stage eval -d").exits(0);
        ranker.wait_succeeded("ranker-2");
        ranker.assert_cached("ranker-2", &["train", "eval"]);

        assert_candidate_is_judged_and_waits(&ranker, "ranker-test.yaml");

        ranker.cli("unpin ranker@champion").exits(0);
        ranker.wait_succeeded("ranker-3");
        assert_eq!(ranker.champion(), 2, "{project}");
        assert_eq!(pin_count(&ranker), 0, "{project}");
    });
}

/// The rollback of version 2 pinned the deployment. Each project ends that pin in another way.
pub(crate) fn assert_pinned_server_champions_are_replaced(cluster: &RecordedCluster) {
    let projects = [
        ("server-snapshot", "unpin ranker"),
        ("server-log", "gate approve ranker-3 --reason fixed"),
    ];

    in_parallel(projects, |(project, end_pin)| {
        let ranker = Ranker::new(cluster, project);
        assert_candidate_is_judged_and_waits(&ranker, "ranker-server.yaml");
        ranker.assert_live(1, "81");

        ranker.cli(end_pin).exits(0);
        ranker.wait_succeeded("ranker-3");
        ranker.assert_live(3, "92");
        assert_eq!(pin_count(&ranker), 0, "{project}");
    });
}

/// Changes both the model's code and the test. The champion must keep its code, and get the new test.
fn assert_candidate_is_judged_and_waits(ranker: &Ranker, pipeline: &str) {
    ranker.edit(pipeline, ") + 1)", ") + 2)");
    ranker.edit("score.sh", "200 examples", "300 examples");
    ranker.edit("score.sh", "seq 0 199", "seq 0 299");

    ranker.cli(&format!("run -f {pipeline} -p quality=90 -d")).exits(0);
    ranker.wait_gate_waiting("ranker-3");
    ranker.assert_logged("ranker-3/eval", "scoring 92 on 300 examples");
    ranker.assert_logged("ranker-3/eval.champion", "scoring 81 on 300 examples");

    let reason = ranker.json("releases ranker")["items"][0]["detail"].to_string();
    assert!(reason.contains("pinned"), "{reason}");
    assert_eq!((ranker.champion(), pin_count(ranker)), (1, 1), "{}", ranker.project);
}

fn pin_count(ranker: &Ranker) -> usize {
    ranker.json("pin")["items"].as_array().expect("pins").len()
}
