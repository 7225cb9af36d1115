//! Tests data corruption at rest: a stage never sees corrupt bytes, and the error names what is
//! damaged.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use runyard_harness::{COORDINATOR, Cluster, skip, write_script};

use super::{BINARY, OVER, log, repository, submit, tasks};

const PIPELINE: &str = r#"version: 3
name: read
stages:
  read:
    run: sha256sum < data/numbers.bin; echo WORD
    inputs: { data: { from: "file:data", at: data } }
"#;
/// Too large to be stored inline, but smaller than a pack.
const BYTES: usize = 3_000_000;

/// Returns all files under `folder`.
fn files(folder: &Path) -> Vec<PathBuf> {
    let (mut found, mut open) = (Vec::new(), vec![folder.to_path_buf()]);
    while let Some(folder) = open.pop() {
        for entry in fs_err::read_dir(&folder).expect("a folder").flatten() {
            let path = entry.path();
            if path.is_dir() { open.push(path) } else { found.push(path) }
        }
    }
    found
}

/// Flips a bit in the middle of each large file under `folder`. Returns the number of files
/// changed.
fn rot(folder: &Path) -> usize {
    let mut rotten = 0;
    for path in files(folder) {
        let bytes = std::fs::metadata(&path).expect("it is there").len();
        if bytes < 100_000 {
            continue;
        }
        let mut permissions = std::fs::metadata(&path).expect("it is there").permissions();
        #[expect(
            clippy::permissions_set_readonly_false,
            reason = "a cache's object may be read-only"
        )]
        permissions.set_readonly(false);
        std::fs::set_permissions(&path, permissions).expect("ours");
        let file = std::fs::File::options().read(true).write(true).open(&path).expect("ours");
        let mut byte = [0];
        file.read_exact_at(&mut byte, bytes / 2).expect("read");
        file.write_all_at(&[byte[0] ^ 1], bytes / 2).expect("written");
        rotten += 1;
    }
    rotten
}

fn prepared(cluster: &Cluster) -> (PathBuf, String) {
    let folder = repository(cluster, "read", PIPELINE);
    fs_err::create_dir(folder.join("data")).expect("a folder");
    let mut dice = runyard_harness::SeededRng::new();
    let numbers: Vec<u8> = (0..BYTES).map(|_| dice.between(0, 256) as u8).collect();
    fs_err::write(folder.join("data/numbers.bin"), numbers).expect("written");
    fs_err::write(folder.join(".gitignore"), "data\n").expect("written");
    let run = submit(cluster, &folder);
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    let text = log(cluster, &run);
    let sum = text.lines().next().expect("a line").to_owned();
    (folder, sum)
}

/// Changes the stage's command so that it runs again on the same data.
fn changed(folder: &Path, word: &str) {
    let text = PIPELINE.replace("WORD", word);
    fs_err::write(folder.join("runyard.yaml"), text).expect("written");
}

/// Returns a wrapper binary that hides the coordinator's directory from agents, as if they were on
/// other hosts. Agents do not cache what they can read directly from that directory.
fn binary_of_other_hosts(folder: &Path) -> PathBuf {
    let script = format!(
        r#"#!/bin/sh
if [ "$1 $2" = "agent --dir" ]; then
  exec unshare --mount sh -c 'mount -t tmpfs none "$0" && exec "$@"' "${{3%/agents/*}}/coordinator" '{BINARY}' "$@"
fi
exec '{BINARY}' "$@"
"#
    );
    let path = folder.join("runyard");
    write_script(&path, &script);
    path
}

#[test]
fn f41_corrupt_agent_cache_entry_is_fetched_again() {
    if !nix::unistd::Uid::effective().is_root() {
        return skip("no root, for mounts of its own");
    }
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::builder(binary_of_other_hosts(folder.path())).agents(1).start();
    let (folder, sum) = prepared(&cluster);
    let rotten = rot(&cluster.agent_dir("node-1").join("cache"));
    assert!(rotten > 0, "the cache holds the data");
    changed(&folder, "again");
    let run = submit(&cluster, &folder);
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    assert_eq!(log(&cluster, &run), format!("{sum}\nagain\n"), "the stage saw the true bytes");
}

#[test]
fn f41_store_corruption_is_reported_until_source_is_uploaded_again() {
    let mut cluster = Cluster::builder(BINARY).agents(1).start();
    let (folder, sum) = prepared(&cluster);
    // The agent has no copy, and the coordinator's copy is corrupt.
    cluster.kill("node-1");
    fs_err::remove_dir_all(cluster.agent_dir("node-1").join("cache")).expect("removed");
    cluster.kill(COORDINATOR);
    let rotten = rot(&cluster.coordinator_dir().join("blobs"));
    assert!(rotten > 0, "the store holds the data");
    cluster.start(COORDINATOR);
    cluster.start("node-1");
    cluster.wait_nodes("ready", 1);
    changed(&folder, "again");
    let run = submit(&cluster, &folder);
    let over = cluster.wait_over(&run, OVER);
    let text = over.to_string();
    assert_eq!(over["state"], "error", "no bytes, no run: {text}");
    assert!(text.contains("corrupt") && text.contains("publish its source again"), "{text}");
    for attempt in tasks(&over, "read")[0]["attempts"].as_array().expect("attempts") {
        assert_eq!(attempt["outcome"], "error", "not the stage's failure: {text}");
    }
    assert_eq!(log(&cluster, &run), "", "the stage was never begun over bad bytes");
    // Apply the remedy that the error suggests.
    changed(&folder, "healed");
    let run = submit(&cluster, &folder);
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    assert_eq!(log(&cluster, &run), format!("{sum}\nhealed\n"));
}
