//! Uses a release's datasets, data trigger, trees with links, sweep, version 2 checkpoint and partial outputs.

use std::path::Path;

use crate::cluster::RecordedCluster;
use crate::file_versions::{add_reviews, wait_refused_firing};

pub(crate) fn assert_datasets_sweep_and_checkpoint_are_usable(cluster: &RecordedCluster) {
    assert_datasets_download_with_links(cluster);
    assert_trigger_needs_version_3(cluster);
    assert_sweep_extends(cluster);
    assert_retry_finds_checkpoint_directory(cluster);
}

fn assert_datasets_download_with_links(cluster: &RecordedCluster) {
    cluster.cli("datasets pull reviews@train --into ../reviews --project data").exits(0);
    assert_eq!(cluster.read("reviews/rows.txt"), "good\n");

    cluster.cli("datasets pull cleaned@2 --into ../cleaned --project data").exits(0);
    assert_eq!(cluster.read("cleaned/latest.txt"), "BETTER\n");
    for (link, expected) in [("cleaned/latest.txt", "parts/rows.txt"), ("cleaned/current", "parts")]
    {
        assert_eq!(fs_err::read_link(cluster.path(link)).expect("a link"), Path::new(expected));
    }
}

fn assert_trigger_needs_version_3(cluster: &RecordedCluster) {
    add_reviews(cluster, "data", "refused");
    wait_refused_firing(cluster, "data");

    let upgraded = cluster.upgraded_pipeline("clean.yaml");
    cluster.cli(&format!("run -f {upgraded} --wait --project data")).exits(0);
    add_reviews(cluster, "data", "best");
    cluster.wait_field("describe clean-4 --project data", "/state", "succeeded");

    cluster.cli("datasets pull cleaned@latest --into ../triggered --project data").exits(0);
    assert_eq!(cluster.read("triggered/latest.txt"), "BEST\n");
}

fn assert_sweep_extends(cluster: &RecordedCluster) {
    let trials = || {
        let run = cluster.json("describe sweep-1 --project data");
        run["stages"][0]["tasks"].as_array().expect("trials").clone()
    };
    let recorded = trials();

    cluster.cli("sweep extend sweep-1 --trials 1 --project data").exits(0);
    cluster.wait_succeeded("sweep-1 --project data");

    let mut extended = trials();
    assert_eq!(extended.pop().expect("the new trial")["trial"], "complete");
    assert_eq!(extended, recorded);
}

fn assert_retry_finds_checkpoint_directory(cluster: &RecordedCluster) {
    cluster.cli("retry resumes-1 --project data").exits(0);
    cluster.wait_succeeded("resumes-1 --project data");

    let log = cluster.cli("logs resumes-1/train --project data").exits(0).stdout;
    assert!(log.contains("resumed from step 2, after step 1"), "{log}");
}

pub(crate) fn assert_partial_outputs_download(cluster: &RecordedCluster) {
    for number in [1, 2] {
        let run = format!("partial-{number}");
        cluster
            .cli(&format!("artifacts get {run} --partial --into ../{run} --project data"))
            .exits(0);

        let rows = cluster.read(&format!("{run}/export/rows.partial/rows.txt"));
        assert_eq!(rows, format!("stopped after row {number}\n"));
    }
}
