//! Tests a node's cache: remote listing and pruning, and expiry by age.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use runyard_harness::{Cluster, wait_for, write_files};
use serde_json::Value;

use super::{BINARY, OVER, repository, submit, wait_running};

/// The first of two pipelines with separate environments. This one runs until the test releases it.
const HOLDS: &str = r#"version: 3
name: holds
stages:
  work:
    run: while [ ! -e hold/go ]; do sleep 0.1; done
    python: requirements.txt
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;
/// The index URL makes this a different environment. It is never contacted, because there are no
/// requirements.
const ENDS: &str = r#"version: 3
name: ends
stages:
  work:
    run: "true"
    cache: false
    python: { requirements: requirements.txt, index: "https://127.0.0.1:9/simple" }
"#;

/// Runs a `cache` subcommand and returns the only node's entries of `kind`, including what was
/// pruned.
fn kept(cluster: &Cluster, verb: &[&str], kind: &str) -> Vec<Value> {
    let said = cluster.cli(cluster.root(), &[&["cache"], verb, &["-o", "json"]].concat()).exits(0);
    let items = said.json()["items"][0]["items"].as_array().cloned().unwrap_or_default();
    items.into_iter().filter(|item| item["kind"] == kind).collect()
}

/// Returns the paths of a directory's entries.
fn entries(folder: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs_err::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path())
}

/// Backdates a file so that it appears last used `days` days ago.
fn age(file: PathBuf, days: u64) {
    let then = SystemTime::now() - Duration::from_secs(days * 24 * 3_600);
    fs_err::File::open(file).expect("it is there").file().set_modified(then).expect("it is ours");
}

#[test]
#[ignore = "long: builds environments and restarts the agent"]
fn agent_cache_is_pruned_remotely_and_by_age_but_keeps_entries_in_use() {
    let mut cluster =
        Cluster::builder(BINARY).agents(1).agent_flags(&["--cache-age", "1d"]).start();
    let holds = repository(&cluster, "holds", &cluster.hold().named_in(HOLDS));
    write_files(&holds, &[("requirements.txt", "")]);
    let ends = repository(&cluster, "ends", ENDS);
    write_files(&ends, &[("requirements.txt", "")]);
    let held = submit(&cluster, &holds);
    wait_running(&cluster, &held, "work", 1);
    let over = submit(&cluster, &ends);
    assert_eq!(cluster.wait_over(&over, OVER * 4)["state"], "succeeded");

    // A restarted agent knows which entries its adopted workers need.
    cluster.kill("node-1");
    cluster.start("node-1");
    cluster.wait_session("node-1");
    let needed = |item: &Value| item["held_by"].as_str().unwrap_or_default().contains(&held);
    let all = kept(&cluster, &["ls"], "environment");
    assert_eq!((all.len(), all.iter().filter(|item| needed(item)).count()), (2, 1), "{all:?}");
    assert_eq!(kept(&cluster, &["ls"], "files").len(), 1);
    let would = kept(&cluster, &["prune", "--dry-run"], "environment");
    let goes = |item: &&Value| item["pruned_bytes"].as_u64().unwrap_or(0) > 0;
    assert_eq!(would.iter().filter(goes).count(), 1, "{would:?}");
    assert_eq!(
        kept(&cluster, &["prune", "--older-than", "1h"], "environment"),
        all,
        "all are newer"
    );
    cluster.cli(cluster.root(), &["cache", "prune", "--yes", "--node", "node-1"]).exits(0);
    let left = kept(&cluster, &["ls"], "environment");
    assert!(left.len() == 1 && needed(&left[0]), "{left:?}");

    // Entries past the age limit are evicted automatically. The agent checks at startup.
    let over = submit(&cluster, &ends);
    assert_eq!(cluster.wait_over(&over, OVER * 4)["state"], "succeeded");
    let all = wait_for("its worker to be gone", OVER, || {
        let all = kept(&cluster, &["ls"], "environment");
        let idle = all.iter().filter(|item| item["held_by"] == "").count();
        if idle == 1 { Ok(all) } else { Err(format!("{all:?}")) }
    });
    assert_eq!(kept(&cluster, &["ls"], "files").len(), 1);
    cluster.kill("node-1");
    for item in &all {
        let folder = cluster.root().join("envs").join(item["name"].as_str().expect("a name"));
        // Make the entry in use the oldest, so that it would be evicted first.
        age(folder.join(".complete"), if needed(item) { 3 } else { 2 });
    }
    let objects =
        entries(cluster.agent_dir("node-1").join("cache/files/objects")).flat_map(entries);
    objects.for_each(|file| age(file, 2));
    cluster.start("node-1");
    cluster.wait_session("node-1");
    wait_for("only what is needed to be left", OVER, || {
        match ["environment", "files"].map(|kind| kept(&cluster, &["ls"], kind)).concat().as_slice()
        {
            [only] if needed(only) => Ok(()),
            left => Err(format!("{left:?}")),
        }
    });

    cluster.hold().release();
    assert_eq!(cluster.wait_over(&held, OVER)["state"], "succeeded");
    cluster.stop();
}
