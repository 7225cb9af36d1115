//! Continues the rollouts, approvals and rollbacks that a release left behind.
//!
//! Each project has a pipeline, a model and a deployment named `ranker`. A model answers with its
//! quality: 80 for version 1, and 90 for version 2 (85 in the project `alias`).

use crate::cluster::RecordedCluster;
use crate::ranker::Ranker;

/// Cuts the first step's hour short. The second step ends by itself.
pub(crate) fn assert_rollout_finishes_and_rolls_back(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "rollout");
    ranker.wait_response(200, "80");
    ranker.wait_response(200, "90");
    let deployment = ranker.json("deploy get ranker");
    assert_eq!(deployment["rollout"]["step"], 1, "{deployment:#}");
    assert_eq!(deployment["revisions"][1]["weight_permille"], 250, "{deployment:#}");

    ranker.cli("deploy promote ranker --revision 2 --step 1").exits(0);
    ranker.wait_succeeded("ranker-2");
    ranker.assert_live(2, "90");
    assert_eq!(ranker.json("deploy get ranker")["serving_revision"], 2);

    ranker.cli("rollback ranker --reason complaints --yes").exits(0);
    ranker.assert_live(1, "80");
}

pub(crate) fn assert_approved_stage_deploys(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "approval");
    ranker.wait_response(200, "80");
    assert_eq!(ranker.revision_count(), 1);
    if cluster.release.is_since("0.3.0") {
        assert_eq!(ranker.json("models get ranker")["aliases"][0]["pending"], true);
    }

    ranker.cli("approve ranker-2/serve --reason checked").exits(0);
    ranker.wait_succeeded("ranker-2");
    ranker.assert_live(2, "90");
    cluster.wait_field("models get ranker --project approval", "/aliases/0/pending", false);
}

pub(crate) fn assert_rolled_back_model_stays_out_until_fixed(
    cluster: &RecordedCluster,
    project: &str,
) {
    let ranker = Ranker::new(cluster, project);
    assert_rolled_back_model_waits(&ranker);

    // The file's version and an unrelated file change the code, so the same model is trained again.
    fs_err::write(ranker.checkout.join("README.md"), "Ranks results.\n").expect("written");
    ranker.upgrade_and_submit("ranker.yaml", "-p quality=90");
    ranker.wait_gate_waiting("ranker-4");
    ranker.assert_live(1, "80");
    assert_eq!(ranker.revision_count(), 3, "{project}");

    ranker.cli("run -f ranker.yaml -p quality=100 -d").exits(0);
    // This release recorded no sources, so only a person can tell that this is a fix.
    if cluster.release.version == "0.2.0" {
        ranker.wait_gate_waiting("ranker-5");
        ranker.cli("gate approve ranker-5 --reason fixed").exits(0);
    }
    ranker.wait_succeeded("ranker-5");
    ranker.assert_live(3, "100");
}

pub(crate) fn assert_rolled_back_model_stays_out_until_approved(
    cluster: &RecordedCluster,
    project: &str,
) {
    let ranker = Ranker::new(cluster, project);
    assert_rolled_back_model_waits(&ranker);

    ranker.cli("gate approve ranker-3 --reason outage").exits(0);
    ranker.wait_succeeded("ranker-3");
    ranker.assert_live(ranker.champion(), "90");
}

fn assert_rolled_back_model_waits(ranker: &Ranker) {
    ranker.assert_live(1, "80");
    ranker.wait_gate_waiting("ranker-3");

    let refusal = ranker.cli("models alias ranker@candidate 2").exits(4).stderr;
    assert!(refusal.contains("rolled back"), "{refusal}");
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
