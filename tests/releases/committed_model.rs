//! Continues a deployment whose code has a file at the path where training writes the model.
//!
//! That file has the quality 60. Release 0.4.0 served it instead of its models, which have 80 and 90.
//! Later releases served the models.

use crate::cluster::RecordedCluster;
use crate::ranker::Ranker;

pub(crate) fn assert_only_new_revisions_replace_the_file(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "committed");
    let has_placed_models = cluster.release.is_since("0.5.0");
    let [first, second] = if has_placed_models { ["80", "90"] } else { ["60", "60"] };
    ranker.assert_live(2, second);

    ranker.cli("run -f ranker-committed.yaml -p quality=90 -d").exits(0);
    ranker.wait_succeeded("ranker-3");
    ranker.assert_cached("ranker-3", &["train"]);
    assert_eq!(ranker.revision_count(), if has_placed_models { 2 } else { 3 });
    ranker.assert_live(2, "90");

    ranker.cli("rollback ranker --to 1 --reason complaints --yes").exits(0);
    ranker.assert_live(1, first);
}
