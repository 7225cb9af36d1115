//! Continues the rollouts, approvals and rollbacks that a release left behind.
//!
//! Each project has a pipeline, a model and a deployment named `ranker`. A model answers with its
//! quality: 80 for version 1, and 90 for version 2 (85 in the project `alias`).

use crate::cluster::RecordedCluster;
use crate::parallel::in_parallel;
use crate::ranker::Ranker;

/// The projects with a rollback: one in the snapshot, and one in the log entries after it.
const ROLLBACK_PROJECTS: [&str; 2] = ["rollback-snapshot", "rollback-log"];

pub(crate) fn assert_rollout_finishes_and_rolls_back(cluster: &RecordedCluster) {
    assert_rollout_finishes(cluster);

    let ranker = Ranker::new(cluster, "rollout");
    ranker.cli("rollback ranker --reason complaints --yes").exits(0);
    ranker.assert_live(1, "80");
}

pub(crate) fn assert_rolled_back_models_stay_out(cluster: &RecordedCluster) {
    in_parallel(ROLLBACK_PROJECTS, |project| {
        assert_rolled_back_model_stays_out(&Ranker::new(cluster, project));
    });
}

pub(crate) fn assert_rolled_back_models_stay_out_until_fixed(cluster: &RecordedCluster) {
    in_parallel(ROLLBACK_PROJECTS, |project| {
        let ranker = Ranker::new(cluster, project);
        assert_rolled_back_model_stays_out(&ranker);

        ranker.cli("run -f ranker.yaml -p quality=100 -d").exits(0);
        // This release recorded no sources, so only a person can tell that this is a fix.
        if cluster.release.version == "0.2.0" {
            ranker.wait_gate_waiting("ranker-5");
            ranker.cli("gate approve ranker-5 --reason fixed").exits(0);
        }
        ranker.wait_succeeded("ranker-5");
        ranker.assert_live(3, "100");
    });
}

pub(crate) fn assert_gates_of_rolled_back_models_are_approved(cluster: &RecordedCluster) {
    in_parallel(ROLLBACK_PROJECTS, |project| {
        let ranker = Ranker::new(cluster, project);
        ranker.cli("gate approve ranker-3 --reason outage").exits(0);
        ranker.wait_succeeded("ranker-3");
        ranker.assert_live(ranker.champion(), "90");
    });
}

pub(crate) fn assert_rollout_is_in_first_step(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "rollout");
    ranker.wait_response(200, "80");
    ranker.wait_response(200, "90");

    let deployment = ranker.json("deploy get ranker");
    assert_eq!(deployment["rollout"]["step"], 1, "{deployment:#}");
    assert_eq!(deployment["revisions"][1]["weight_permille"], 250, "{deployment:#}");
}

/// Cuts the first step's hour short. The second step ends by itself.
pub(crate) fn assert_rollout_finishes(cluster: &RecordedCluster) {
    assert_rollout_is_in_first_step(cluster);

    let ranker = Ranker::new(cluster, "rollout");
    ranker.cli("deploy promote ranker --revision 2 --step 1").exits(0);
    ranker.wait_succeeded("ranker-2");
    ranker.assert_live(2, "90");
    assert_eq!(ranker.json("deploy get ranker")["serving_revision"], 2);
}

pub(crate) fn assert_approved_stage_deploys(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "approval");
    ranker.wait_response(200, "80");
    assert_eq!(ranker.revision_count(), 1);

    ranker.cli("approve ranker-2/serve --reason checked").exits(0);
    ranker.wait_succeeded("ranker-2");
    ranker.assert_live(2, "90");
}

fn assert_rolled_back_model_stays_out(ranker: &Ranker) {
    ranker.assert_live(1, "80");
    ranker.wait_gate_waiting("ranker-3");

    let refusal = ranker.cli("models alias ranker@candidate 2").exits(4).stderr;
    assert!(refusal.contains("rolled back"), "{refusal}");

    // An unrelated file changes the code, so the same model is trained again.
    fs_err::write(ranker.checkout.join("README.md"), "Ranks results.\n").expect("written");
    ranker.cli("run -f ranker.yaml -p quality=90 -d").exits(0);
    ranker.wait_gate_waiting("ranker-4");

    ranker.assert_live(1, "80");
    assert_eq!(ranker.revision_count(), 3, "{}", ranker.project);
}

pub(crate) fn assert_api_keys_authorize_and_deployment_follows_alias(cluster: &RecordedCluster) {
    for name in ["webshop", "mobile"] {
        Ranker::new(cluster, "alias").with_key(name).wait_response(200, "85");
    }

    Ranker::new(cluster, "alias").wait_response(401, "key");
    Ranker::new(cluster, "alias").with_key("revoked").wait_response(401, "key");

    let ranker = Ranker::new(cluster, "alias").with_key("webshop");
    ranker.assert_live(2, "85");

    ranker.cli("models alias ranker@champion 1 --override-reason undo").exits(0);
    ranker.assert_live(1, "80");
}
