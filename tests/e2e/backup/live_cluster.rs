//! Tests a restored copy beside the live cluster, with which it shares the blob store.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use runyard_harness::{CliOutput, HaCluster, wait_for, write_files};

use super::{BINARY, OVER, shown};

/// Runs a command against the coordinator `name` only.
fn at(group: &HaCluster, name: &str, command: &str) -> CliOutput {
    group.cli_at(name, &command.split(' ').collect::<Vec<_>>())
}

fn add_version(group: &HaCluster, name: &str, text: &str) -> CliOutput {
    write_files(&group.folder("data"), &[("rows", text)]);
    let folder = shown(&group.folder("data"));
    group.cli_at(name, &["datasets", "add", "reviews", &folder])
}

#[track_caller]
fn added_number(added: &CliOutput) -> u64 {
    let number = added.stdout.trim().strip_prefix("reviews@").and_then(|text| text.parse().ok());
    number.unwrap_or_else(|| panic!("{added}"))
}

/// Starts a cluster that has `reviews@1` in the backup `copy`.
fn backed_up_cluster(agents: u32) -> HaCluster {
    let group = HaCluster::start(BINARY, 1, agents);
    add_version(&group, "c1", "january").exits(0);
    at(&group, "c1", "backup save copy").exits(0);
    group
}

fn restore(group: &HaCluster, name: &str, flags: &[&str]) -> CliOutput {
    let (dir, key) = (shown(&group.home(name)), shown(&group.home("c1").join("sealing.key")));
    let args = ["backup", "restore", "copy", "--dir", &dir, "--key", &key];
    group.cli(group.root(), &[&args, flags].concat()).exits(0)
}

fn log(group: &HaCluster, name: &str) -> String {
    fs_err::read_to_string(group.home(name).with_extension("log")).unwrap_or_default()
}

#[track_caller]
fn assert_refuses_to_start(group: &mut HaCluster, name: &str, reason: &str) {
    group.launch(name);
    let status = group.wait_end(name, OVER);
    assert!(log(group, name).contains(reason), "{}", log(group, name));
    assert!(status.ends_with(" 3"), "systemd would restart it after {status}");
}

fn files_below(dir: &Path) -> BTreeSet<(PathBuf, Vec<u8>)> {
    let paths = fs_err::read_dir(dir).expect("listed").map(|entry| entry.expect("listed").path());
    let files = paths.flat_map(|path| match fs_err::read(&path) {
        Ok(data) => BTreeSet::from([(path, data)]),
        Err(_) => files_below(&path).into_iter().chain([(path, Vec::new())]).collect(),
    });
    files.collect()
}

#[test]
fn rehearsal_reads_the_store_but_changes_nothing_and_accepts_no_agent() {
    let mut group = backed_up_cluster(1);
    let restored = restore(&group, "drill", &["--rehearse"]);
    assert!(restored.stderr.contains("--listen"), "{restored}");
    group.kill("c1");
    let store = group.root().join("blobs");
    let files_before = files_below(&store);

    group.begin("drill");
    group.kill("drill");
    group.begin("drill");
    let status = at(&group, "drill", "cluster status").exits(0);
    assert!(status.stderr.contains("is a rehearsal"), "{status}");
    at(&group, "drill", "datasets pull reviews --into back").exits(0);
    assert_eq!(fs_err::read_to_string(group.root().join("back/rows")).expect("pulled"), "january");
    at(&group, "drill", "storage check").exits(0);
    at(&group, "drill", "backup save second");
    let aliased = at(&group, "drill", "datasets alias reviews@old 1").exits(0);
    assert!(aliased.stderr.contains("went to a rehearsal"), "{aliased}");

    let moved = format!("cluster move-blobs {}", shown(&group.root().join("moved")));
    for refused in [
        add_version(&group, "drill", "february").exits(6),
        at(&group, "drill", "storage gc --grace 0s").exits(1),
        at(&group, "drill", &moved).exits(6),
    ] {
        assert!(refused.stderr.contains("is a rehearsal"), "{refused}");
    }
    assert!(files_below(&store) == files_before, "the store has changed");

    // The agent finds a rehearsal at its coordinator's address, and returns to the live cluster.
    group.kill("drill");
    let swap = |group: &HaCluster| {
        for (from, to) in [("c1", "spare"), ("drill", "c1"), ("spare", "drill")] {
            fs_err::rename(group.home(from), group.home(to)).expect("renamed");
        }
    };
    swap(&group);
    group.begin("c1");
    wait_for("the agent to be refused", OVER, || match log(&group, "node-1") {
        text if text.contains("accepts no agents") => Ok(()),
        text => Err(text),
    });
    group.kill("c1");
    swap(&group);
    group.begin("c1");
    write_files(&group.folder("job"), &[("runyard.yaml", QUICK_PIPELINE)]);
    let folder = shown(&group.folder("job"));
    let runner = group.caller().at(group.address("c1"));
    runner.cli(Path::new(&folder), &["run"]).exits(0);
}

const QUICK_PIPELINE: &str =
    "version: 3\nname: quick\nstages:\n  work: { run: echo done, resources: { cpu: 0.5 } }\n";

#[test]
fn copy_takes_a_live_store_only_when_told_to_and_the_cluster_can_reclaim_it() {
    let mut group = backed_up_cluster(0);
    let restored = restore(&group, "careless", &[]);
    assert!(restored.stderr.contains("is in use by a running cluster"), "{restored}");
    assert_refuses_to_start(&mut group, "careless", "is in use by another cluster");
    assert!(add_version(&group, "c1", "february").exits(0).stdout.contains("reviews@2"));

    restore(&group, "forced", &["--take-over"]);
    // This start opens the store, finds its port in use, and keeps the permission.
    let (dir, busy) = (shown(&group.home("forced")), group.address("c1").to_owned());
    let start = ["server", "--dir", &dir, "--listen", &busy, "--peer-listen", "127.0.0.1:0"];
    let failed = group.cli(group.root(), &start).exits(6);
    assert!(failed.stderr.contains("--listen"), "{failed}");
    group.begin("forced");
    let forced_number = added_number(&add_version(&group, "forced", "other data"));
    assert!(forced_number > 10_000, "{forced_number}");

    let remedy = "cluster recover --reclaim-blobs";
    let assert_reports_loss = |group: &HaCluster| {
        wait_for("the loss to be reported", OVER, || match at(group, "c1", "cluster status") {
            status if status.stderr.contains(remedy) => Ok(()),
            status => Err(status.to_string()),
        });
        let doctor = at(group, "c1", "doctor");
        assert!(
            doctor.code != Some(0) && doctor.stdout.contains("lost its blob store"),
            "{doctor}"
        );
        let refused = add_version(group, "c1", "march").exits(6);
        assert!(refused.stderr.contains(remedy), "{refused}");
        // The store has this content, but the other cluster may collect it.
        add_version(group, "c1", "january").exits(6);
    };
    assert_reports_loss(&group);
    group.kill("c1");
    group.begin("c1");
    assert_reports_loss(&group);

    group.kill("c1");
    let dir = shown(&group.home("c1"));
    let reclaim = ["cluster", "recover", "--reclaim-blobs", "--dir", &dir];
    let refused = group.cli(group.root(), &reclaim).exits(6);
    assert!(refused.stderr.contains("is still in use"), "{refused}");
    group.kill("forced");
    group.cli(group.root(), &reclaim).exits(0);

    group.begin("c1");
    assert!(add_version(&group, "c1", "march").exits(0).stdout.contains("reviews@3"));
    at(&group, "c1", "storage check").exits(0);
    assert_refuses_to_start(&mut group, "forced", "is in use by another cluster");

    // A supervisor restarts the refused copy while the live cluster is down.
    group.kill("c1");
    assert_refuses_to_start(&mut group, "careless", "at an earlier start");
}

#[test]
#[ignore = "long: waits for three roll calls"]
fn refused_copy_starts_after_a_reclaim_and_two_restores_give_different_numbers() {
    let mut group = backed_up_cluster(0);
    group.kill("c1");
    restore(&group, "first", &["--take-over"]);
    group.begin("first");
    let first_number = added_number(&add_version(&group, "first", "february"));

    restore(&group, "second", &[]);
    assert_refuses_to_start(&mut group, "second", "--reclaim-blobs");
    group.kill("first");
    let dir = shown(&group.home("second"));
    group.cli(group.root(), &["cluster", "recover", "--reclaim-blobs", "--dir", &dir]).exits(0);
    group.begin("second");
    assert!(added_number(&add_version(&group, "second", "march")) > first_number);
}
