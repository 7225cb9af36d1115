//! Uses a release's project-wide keys and captured uploads.
//!
//! The request `uN` uploaded a file that ends in `photo N`. `u1` is a row, and `u2` is in a pending segment.

use crate::cluster::RecordedCluster;
use crate::ranker::Ranker;
use crate::release::read_tree;

pub(crate) fn assert_project_keys_authorize_and_files_become_rows(cluster: &RecordedCluster) {
    let ranker = Ranker::new(cluster, "uploads");
    let usage = cluster.json("usage --by key --since 2026-01-01");
    for key in ["support", "kiosk"] {
        let mut items = usage["requests"]["items"].as_array().into_iter().flatten();
        assert!(items.any(|item| item["key"] == key && item["requests"] == 1), "{usage:#}");
    }

    fs_err::write(cluster.path("photos.csv"), "request_id,label\nu2,0\n").expect("written");
    assert_eq!(ranker.json("deploy labels ranker ../photos.csv")["matched"], 1);
    ranker.cli("datasets pull photos --into ../photos").exits(0);
    let files = read_tree(&cluster.path("photos"));
    for content in [b"photo 1", b"photo 2"] {
        assert!(files.values().any(|bytes| bytes.ends_with(content)), "{:?}", files.keys());
    }

    for name in ["support", "kiosk"] {
        Ranker::new(cluster, "uploads").with_key(name).wait_response(200, "60");
    }
    ranker.wait_response(401, "key");
}
