//! Continues a deployment whose code has a file at the path where training writes the model.
//!
//! That file has the quality 60. Release 0.4.0 served it instead of its models, which have 80 and 90.

use crate::cluster::RecordedCluster;
use crate::ranker::Ranker;

/// The state version from which a model's files replace committed ones.
const PLACES_MODELS: u64 = 7;

pub(crate) fn assert_only_new_revisions_replace_the_file(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "committed");
    ranker.assert_live(2, "60");

    ranker.cli("run -f ranker-committed.yaml -p quality=90 -d").exits(0);
    ranker.wait_succeeded("ranker-3");
    ranker.assert_cached("ranker-3", &["train"]);
    let state_version = cluster.json("cluster status")["state_version"].as_u64();
    let (revisions, quality) =
        if state_version.expect("a version") >= PLACES_MODELS { (3, "90") } else { (2, "60") };
    assert_eq!(ranker.revision_count(), revisions);
    ranker.assert_live(2, quality);

    ranker.cli("rollback ranker --to 1 --reason complaints --yes").exits(0);
    ranker.assert_live(1, "60");
}
