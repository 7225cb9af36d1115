//! Continues from a release's pending aliases, rollback hold and champion with seeds.

use crate::cluster::RecordedCluster;
use crate::ranker::Ranker;

/// Version 2 has passed its gate, and its deploy stage waits for an approval.
pub(crate) fn assert_pending_alias_returns(cluster: &RecordedCluster) {
    const GET_MODEL: &str = "models get ranker --project pending";
    let ranker = Ranker::new(cluster, "pending");
    assert_eq!(cluster.json(GET_MODEL)["aliases"][0]["pending"], true);
    assert_eq!(ranker.champion(), 2);

    ranker.cli("reject ranker-2/serve --reason checked").exits(0);
    cluster.wait_field(GET_MODEL, "/aliases/0/pending", false);
    assert_eq!(ranker.champion(), 1);
}

/// The rolled-back release differed only in `features.sh`, which added 10 to the quality.
pub(crate) fn assert_hold_lasts_until_its_source_changes(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "hold");

    // These weights are new, so only the recorded sources can keep them out.
    ranker.upgrade_and_submit("ranker-hold.yaml", "-p quality=85");
    ranker.wait_gate_waiting("ranker-3");
    let reason = ranker.json("releases ranker")["items"][0]["detail"].to_string();
    assert!(reason.contains("features.sh"), "{reason}");
    ranker.assert_live(1, "80");

    fs_err::write(ranker.checkout.join("features.sh"), "gain=12\n").expect("written");
    ranker.cli("run -f ranker-hold.yaml -d").exits(0);
    ranker.wait_succeeded("ranker-4");
    ranker.assert_live(3, "92");
}

/// The champion's seeds have the qualities 81, 82 and 83.
pub(crate) fn assert_gate_evaluates_recorded_seeds(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "seeds");
    // With more examples, no evaluation comes from the cache.
    ranker.edit("ranker-seeds.yaml", "seq 0 199", "seq 0 299");

    ranker.upgrade_and_submit("ranker-seeds.yaml", "-p quality=90");
    ranker.wait_succeeded("ranker-3");
    assert_eq!(ranker.champion(), 3);

    for (suffix, quality) in [("", 81), ("-seed2", 82), ("-seed3", 83)] {
        let task = format!("ranker-3/eval.champion{suffix}");
        ranker.assert_logged(&task, &format!("evaluating {quality}"));
    }
}
