//! Tests restore and recovery after losing all or most coordinators: work on the nodes continues
//! and its results arrive.

mod live_cluster;
mod scheduled;

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use runyard_harness::{HaCluster, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// A pipeline that runs until the test releases it, then writes an output.
const PIPELINE: &str = r#"version: 3
name: long
defaults: { resources: { cpu: 0.5 } }
stages:
  work:
    run: |
      echo begun
      while [ ! -e hold/go ]; do sleep 0.1; done
      mkdir out
      echo done > out/word
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    outputs: { made: out }
"#;

fn home(group: &HaCluster, name: &str) -> PathBuf {
    group.root().join("home").join(name)
}

fn shown(path: &Path) -> String {
    path.display().to_string()
}

fn repository(group: &HaCluster, pipeline: &str, name: &str) -> PathBuf {
    let folder = group.folder(name);
    write_files(&folder, &[("runyard.yaml", pipeline)]);
    folder
}

#[track_caller]
fn ended_well_with_one_attempt(group: &HaCluster, run: &str) {
    let run = group.wait_state(run, "succeeded");
    let attempts = run["stages"][0]["tasks"][0]["attempts"].as_array().map(Vec::len);
    assert_eq!(attempts, Some(1), "nothing was started again: {run}");
}

fn orphans(group: &HaCluster) -> Result<Vec<String>, String> {
    let said = group.cli(group.root(), &["nodes", "get", "node-1", "-o", "json"]);
    if said.code != Some(0) || said.json()["liveness"] != "ready" {
        return Err(said.to_string());
    }
    let node = said.json();
    let names = node["orphans"].as_array().into_iter().flatten();
    Ok(names.filter_map(|name| name.as_str().map(str::to_owned)).collect())
}

#[test]
fn a44_running_work_survives_coordinator_loss_and_finishes_after_restore() {
    let mut group = HaCluster::start(BINARY, 1, 1);
    let hold = group.hold();
    let pipeline = hold.named_in(PIPELINE);
    let folder = repository(&group, &pipeline, "long");
    let known = group.submit(&folder);
    group.wait_state(&known, "running");
    let root = group.root().to_owned();
    let cli = |group: &HaCluster, args: &[&str]| group.cli(&root, args);
    cli(&group, &["backup", "save", "copy"]).exits(0);
    // A run submitted after the backup is not in it.
    let unknown = group.submit(&folder);
    group.wait_state(&unknown, "running");

    // Lose the disk, with the encryption key saved elsewhere.
    let (dir, key) = (shown(&home(&group, "c1")), shown(&root.join("kept.key")));
    let refused =
        cli(&group, &["backup", "restore", "copy", "--dir", &dir, "--key", &key]).exits(6);
    assert!(refused.stderr.contains("already contains a cluster"), "{refused}");
    fs_err::copy(home(&group, "c1").join("sealing.key"), &key).expect("copied");
    group.kill("c1");
    fs_err::remove_dir_all(&dir).expect("removed");

    let mut damaged = fs_err::read(root.join("copy")).expect("a backup");
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    fs_err::write(root.join("damaged"), damaged).expect("written");
    for verb in [
        vec!["backup", "verify", "damaged"],
        vec!["backup", "restore", "damaged", "--dir", &dir, "--key", &key],
    ] {
        let refused = cli(&group, &verb).exits(1);
        assert!(refused.stderr.contains("damaged is corrupt at byte"), "{refused}");
    }
    assert!(!Path::new(&dir).exists(), "nothing is half done");
    let blobs = shown(&root.join("blobs"));
    let verified =
        cli(&group, &["backup", "verify", "copy", "--key", &key, "--blobs", &blobs, "-o", "json"]);
    let verified = verified.exits(0).json();
    assert!(verified["opened"] == true && verified["blobs"]["missing"] == 0, "{verified}");
    let restored =
        cli(&group, &["backup", "restore", "copy", "--dir", &dir, "--key", &key]).exits(0);
    for part in ["The audit log", "runyard unpin --restore"] {
        assert!(restored.stderr.contains(part), "`{part}` is missing in {restored}");
    }
    group.begin("c1");

    let first = format!("{unknown}/work.1:0");
    wait_for("the worker that nobody knows", OVER, || match orphans(&group)? {
        listed if listed == [first.clone()] => Ok(()),
        other => Err(format!("{other:?}")),
    });
    // The lost run's name is not reused, or the node would confuse the two runs.
    let next = group.submit(&folder);
    assert_ne!(next, unknown);
    group.wait_state(&next, "running");
    let still = orphans(&group).expect("the node answers");
    assert!(still == [first], "it was not killed: {still:?}");
    hold.release();
    for run in [&known, &next] {
        ended_well_with_one_attempt(&group, run);
    }
}

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn last_of_three_coordinators_recovers_alone_after_quorum_loss() {
    let mut group = HaCluster::start(BINARY, 3, 1);
    let hold = group.hold();
    let folder = repository(&group, &hold.named_in(PIPELINE), "long");
    let run = group.submit(&folder);
    group.wait_state(&run, "running");
    let leader = group.leader();
    let names = ["c1", "c2", "c3"];
    let last = names.into_iter().find(|name| *name != leader).expect("two follow");
    let lost: Vec<&str> = names.into_iter().filter(|name| *name != last).collect();
    // Any coordinator, including a follower, saves the latest state.
    let saved = group.cli_at(last, &["backup", "save", "latest", "-o", "json"]).exits(0).json();
    assert!(saved["age_ms"] == 0 && saved["runs"] == 1, "{saved}");

    lost.iter().for_each(|name| group.kill(name));
    let dir = shown(&home(&group, last));
    let recover = ["cluster", "recover", "--dir", &dir, "--yes", "-o", "json"];
    let refused = group.cli(group.root(), &recover).exits(6);
    assert!(refused.stderr.contains("in use by process"), "{refused}");
    // Without a leader, a stale backup can still be saved.
    let old = wait_for("an old backup", OVER, || {
        let said = group.cli_at(last, &["backup", "save", "old", "--stale", "-o", "json"]);
        if said.code == Some(0) { Ok(said) } else { Err(said.to_string()) }
    });
    assert!(old.json()["age_ms"].as_u64() > Some(0), "{old}");
    assert!(old.stderr.contains("its contents may be"), "{old}");

    group.signal(last, Signal::SIGTERM);
    group.wait_end(last, OVER);
    let refused = group.cli(group.root(), &["cluster", "recover", "--dir", &dir]).exits(3);
    for part in ["has log entries up to", "acknowledged after that will be lost", "--yes"] {
        assert!(refused.stderr.contains(part), "`{part}` is missing in {refused}");
    }
    let recovered = group.cli(group.root(), &recover).exits(0).json();
    assert_eq!(recovered["given_up"].as_array().map(Vec::len), Some(2), "{recovered}");
    group.begin(last);
    group.wait_voters(1);

    // A coordinator dropped by the recovery is rejected when it returns.
    let log = home(&group, last).with_extension("log");
    group.begin(lost[0]);
    let said = wait_for("the other to be refused", OVER, || {
        let text = fs_err::read_to_string(&log).map_err(|error| error.to_string())?;
        let line = text.lines().find(|line| line.contains("peer rejected"));
        line.map(str::to_owned).ok_or_else(|| "it was not".to_owned())
    });
    assert!(said.contains("permanently removed") || said.contains("generation"), "{said}");
    group.kill(lost[0]);

    hold.release();
    ended_well_with_one_attempt(&group, &run);
    group.add_second("c4");
    group.wait_voters(2);
    let next = group.submit(&folder);
    group.wait_state(&next, "succeeded");
}
