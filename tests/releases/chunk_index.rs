//! Reads packs through the chunk index that a release wrote to the coordinator's disk.

use crate::cluster::RecordedCluster;

/// The database has the pack of `kept@1`, and those of a removed dataset. That of `kept@2` came later.
pub(crate) fn assert_recorded_index_finds_chunks(cluster: &RecordedCluster) {
    for (version, text) in [(1, "indexed"), (2, "not indexed")] {
        let pull = format!("datasets pull kept@{version} --into ../kept-{version} --project packs");
        cluster.cli(&pull).exits(0);

        let content = cluster.read(&format!("kept-{version}/4.txt"));
        assert_eq!((content.trim_end(), content.len()), (&*format!("{text}, part 4"), 250_000));
    }

    // A coordinator that cannot read the database still works, but first reads every pack's index.
    assert!(cluster.path("server/blob-cache/index/chunks-1.db").exists());
    let log = cluster.read("server.log");
    assert!(!log.contains("chunk index"), "{log}");
}
