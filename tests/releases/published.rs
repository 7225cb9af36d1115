//! Continues a release's published deployment, and labels its predictions.
//!
//! The prediction `pN` is that for the customer `cN`. Version 1 of the model made the first two, and
//! version 2 the next two. `p1` and `p3` have a label.

use crate::capture::read_rows;
use crate::cluster::RecordedCluster;
use crate::ranker::Ranker;
use crate::release::read_tree;

const GET_DEPLOYMENT: &str = "deploy get ranker --project published";

pub(crate) fn assert_predictions_take_labels_and_models_are_published(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "published");
    assert_label_indexes_find_rows(cluster, &ranker);

    // The rollback runs the recorded command, not this one.
    ranker.edit("ranker-publish.yaml", "echo \"published", "echo \"uploaded");
    ranker.cli("rollback ranker --reason complaints --yes").exits(0);
    assert_published(cluster, &ranker, 3, "published 80 as version 1");
    assert_eq!(ranker.champion(), 1);

    ranker.cli("unpin ranker").exits(0);
    ranker.cli("run -f ranker-publish.yaml -p quality=100 -d").exits(0);
    ranker.wait_succeeded("ranker-3");
    assert_published(cluster, &ranker, 4, "uploaded 100 as version 3");
}

/// A join reads only the files whose index has one of its IDs, so a misread index would lose a match.
fn assert_label_indexes_find_rows(cluster: &RecordedCluster, ranker: &Ranker) {
    let send = |verb: &str, table: &str| {
        fs_err::write(ranker.checkout.with_file_name("published.csv"), table).expect("written");
        ranker.json(&format!("deploy {verb} ranker ../published.csv"))
    };

    ranker.cli("datasets pull scores --into ../recorded-scores").exits(0);
    let files = read_tree(&cluster.path("recorded-scores"));
    assert!(files.keys().any(|name| name.starts_with("_label-index-")), "{:?}", files.keys());

    // The indexes also have the fingerprints by which the first two rows are skipped.
    send("predictions", "request_id,customer,age,prediction\np2,c2,32,1\np3,c3,33,1\np5,c5,35,1\n");
    assert_eq!(send("labels", "customer,label\nc2,0\nc5,1\n")["matched"], 2);
    assert_eq!(send("labels", "request_id,label\np4,0\n")["matched"], 1);

    ranker.cli("datasets pull scores --into ../labelled-scores").exits(0);
    let expected = ["p1,31,1,1", "p2,32,1,0", "p3,33,1,1", "p4,34,1,0", "p5,35,1,1"];
    assert_eq!(read_rows(cluster, "labelled-scores"), expected);
}

fn assert_published(cluster: &RecordedCluster, ranker: &Ranker, revision: u64, line: &str) {
    cluster.wait_field(GET_DEPLOYMENT, "/serving_revision", revision);
    ranker.assert_logged(&format!("ranker@{revision}"), line);
}
