//! Continues with the pipeline and the `runyard_eval.py` that a release's `init --from-run` wrote.
//!
//! The champion comes from the run `ranker-2`. It has the quality 80, to which its server adds 1.

use std::fmt::Write as _;

use crate::cluster::RecordedCluster;
use crate::parallel::sample_in_parallel;
use crate::ranker::Ranker;

pub(crate) fn assert_generated_pipelines_stay_cached_and_judge(cluster: &RecordedCluster) {
    sample_in_parallel(["init-snapshot", "init-log"], |project| {
        let ranker = Ranker::adopted(cluster, project);
        ranker.cli("run --stage eval -d").exits(0);
        ranker.wait_succeeded("ranker-3");
        ranker.assert_cached("ranker-3", &["train"]);
        // Later releases wrote `examples:`, whose evaluations run again when an upgrade changes their runner.
        if cluster.release.version == "0.5.0" {
            ranker.assert_cached("ranker-3", &["eval"]);
        }
        ranker.assert_live(1, "81");

        assert_candidate_replaces_champion(&ranker);
    });
}

/// Changes the model, the server and the test data. The champion must keep its server, and get the new examples.
fn assert_candidate_replaces_champion(ranker: &Ranker) {
    ranker.edit("train.py", "QUALITY = 80", "QUALITY = 90");
    ranker.edit("serve.py", "] + 1", "] + 2");
    let mut rows = String::from("customer,left\n");
    for customer in 200..300 {
        writeln!(rows, "{customer},{}", customer % 2).expect("written");
    }
    ranker.edit("test.csv", "customer,left\n", &rows);

    ranker.cli("run -d").exits(0);
    ranker.wait_succeeded("ranker-4");
    for task in ["ranker-4/eval", "ranker-4/eval.champion"] {
        let log = ranker.cli(&format!("logs {task}")).exits(0).stdout;
        assert!(log.contains("asked about 300 examples") && log.contains(" 0 failed"), "{log}");
    }
    ranker.assert_compared("ranker-4", "margin", "pass", [0.92, 0.81]);

    // The script's IDs still pair the champion's answers with those of its release.
    let record = ranker.decision_record("ranker-4");
    let shared = &record["champion_check"]["metrics"][0];
    assert_eq!(shared["examples"], 200, "{record:#}");
    assert_eq!(shared["today"], shared["released"], "{record:#}");
    ranker.assert_live(2, "92");
}
