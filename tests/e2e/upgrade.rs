//! F20, G12: tests upgrading a cluster of three while it is in use, and downgrading it before
//! `cluster finalize`.

mod agents;
pub(crate) mod previous_release;

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use runyard_harness::{HaCluster, skip, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

const LONG: &str = r#"version: 3
name: long
stages:
  work:
    run: while [ ! -e hold/go ]; do sleep 0.1; done
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;
const SHORT: &str =
    "version: 3\nname: short\nstages:\n  say: { run: echo hello, resources: { cpu: 0.5 } }\n";

/// Returns the build of this binary that claims to be the next version, or reports a skip. To build
/// it, run `cargo build -p runyard --bin runyard-next --features next-version`.
fn next_version() -> Option<PathBuf> {
    binary_named_by("RUNYARD_TEST_NEXT_BINARY")
}

/// Returns the path in an environment variable that `.ci/full long` sets, or reports a skip.
pub(crate) fn binary_named_by(variable: &str) -> Option<PathBuf> {
    let Some(path) = std::env::var_os(variable) else {
        skip(format_args!("{variable} does not name a binary; `.ci/full long` builds it"));
        return None;
    };
    Some(fs_err::canonicalize(path).expect("the absolute path of a binary"))
}

/// Submits and cancels a run, and returns the recorded reason. The next version words it
/// differently.
#[track_caller]
fn cancelled(group: &HaCluster, folder: &Path) -> String {
    let run = group.submit(folder);
    group.cli(group.root(), &["cancel", &run]).exits(0);
    let reason = group.wait_state(&run, "cancelled")["stages"][0]["tasks"][0]["reason"].clone();
    reason.as_str().expect("a reason").to_owned()
}

/// Restarts a coordinator with `binary` while a submission is in flight. Returns the submitted
/// run's name.
fn replace(group: &mut HaCluster, name: &str, binary: &Path, folder: &Path) -> String {
    let submitted = group.cli_begun(folder, &["run", "-d"]);
    group.signal(name, Signal::SIGTERM);
    let ended = group.wait_end(name, OVER);
    assert!(ended.contains("exit status: 0"), "{name}: {ended}");
    group.switch_to(binary);
    group.begin(name);
    let said = submitted.wait_with_output();
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    String::from_utf8_lossy(&said.stdout).trim().to_owned()
}

/// Waits until the state versions equal `wanted`: first the cluster's, then each coordinator's in
/// ascending order.
fn wait_known(group: &HaCluster, wanted: &[u64]) {
    wait_for(&format!("state versions {wanted:?}"), OVER, || {
        let said = group.cli(group.root(), &["cluster", "status", "-o", "json"]);
        if said.code != Some(0) {
            return Err(said.to_string());
        }
        let status = said.json();
        let mut known: Vec<u64> = status["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|peer| peer["state_version"].as_u64())
            .collect();
        known.sort_unstable();
        known.insert(0, status["state_version"].as_u64().unwrap_or_default());
        if known == wanted { Ok(()) } else { Err(status.to_string()) }
    });
}

#[test]
#[ignore = "long: upgrades between two builds"]
fn f20_cluster_upgrades_rolls_back_and_finalizes_while_running_work() {
    let Some(next) = next_version() else { return };
    let now = PathBuf::from(BINARY);
    let mut group = HaCluster::start(&now, 3, 1);
    let hold = group.hold();
    let (long, short) = (group.folder("long"), group.folder("short"));
    write_files(&long, &[("runyard.yaml", &hold.named_in(LONG))]);
    write_files(&short, &[("runyard.yaml", SHORT)]);
    let worked = group.submit(&long);
    group.wait_state(&worked, "running");
    let finalize = ["cluster", "finalize", "-o", "json"];
    let said = group.cli(group.root(), &finalize).exits(0).json();
    // There is nothing to finalize yet.
    let old = said["state_version"].as_u64().expect("a version");
    let new = old + 1;

    // Upgrade and downgrade. Every coordinator is replaced, including the leader, and the cluster
    // runs with mixed versions.
    let mut acknowledged = vec![replace(&mut group, "c1", &next, &short)];
    wait_known(&group, &[old, old, old, new]);
    let refused = group.cli(group.root(), &finalize).exits(6);
    let behind = [group.id("c2"), group.id("c3")];
    assert!(behind.iter().any(|id| refused.stderr.contains(id.as_str())), "{refused}");
    assert!(refused.stderr.contains("upgrade it first"), "{refused}");
    assert!(cancelled(&group, &long).starts_with("cancelled by"), "nothing new before its time");
    acknowledged.push(replace(&mut group, "c2", &next, &short));
    acknowledged.push(replace(&mut group, "c1", &now, &short));
    acknowledged.push(replace(&mut group, "c3", &next, &short));
    acknowledged.push(replace(&mut group, "c1", &next, &short));
    wait_known(&group, &[old, new, new, new]);
    // The old agent keeps working with the new coordinators, and a new agent adopts its worker.
    group.signal("node-1", Signal::SIGTERM);
    group.wait_end("node-1", OVER);
    group.begin_agent("node-1");
    assert!(cancelled(&group, &long).starts_with("cancelled by"), "it is not finalized yet");

    let status = group.cli(group.root(), &["cluster", "status"]).exits(0);
    assert!(status.stderr.contains("runyard cluster finalize"), "{status}");
    let said = group.cli(group.root(), &finalize).exits(0).json();
    assert_eq!(said["state_version"], new, "{said}");
    assert!(cancelled(&group, &long).starts_with("called off by"), "the new version's way");

    // Downgrading is no longer possible, and an attempt is refused with an explanation.
    group.signal("c2", Signal::SIGTERM);
    group.wait_end("c2", OVER);
    let root = group.root().to_owned();
    let home = |name: &str| root.join("home").join(name);
    let (dir, blobs) = (home("c2").display().to_string(), group.root().join("blobs"));
    let blobs = blobs.display().to_string();
    let listen = ["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"];
    let start = [&["server", "--dir", &dir, "--blobs", &blobs], listen.as_slice()].concat();
    group.switch_to(&now);
    let refused = group.cli(group.root(), &start).exits(1);
    let (needed, known) =
        (format!("version {new}"), format!("supports only state versions up to {old}"));
    for part in [&needed, &known, "runyard backup restore", "No data was lost"] {
        assert!(refused.stderr.contains(part), "`{part}` is missing in {refused}");
    }
    // The backup taken before the next version's first start is usable by the old version.
    let kept: Vec<_> = fs_err::read_dir(home("c2").join("kept")).expect("kept").collect();
    assert_eq!(kept.len(), 1, "{kept:?}");
    let kept = kept[0].as_ref().expect("a file").path().display().to_string();
    let key = home("c2").join("sealing.key").display().to_string();
    let verify = ["backup", "verify", &kept, "--key", &key, "-o", "json"];
    let verified = group.cli(group.root(), &verify).exits(0).json();
    assert_eq!(verified["summary"]["state_version"], old, "{verified}");
    group.switch_to(&next);
    group.begin("c2");
    group.wait_voters(3);

    hold.release();
    for run in &acknowledged {
        group.wait_state(run, "succeeded");
    }
    let run = group.wait_state(&worked, "succeeded");
    let attempts = run["stages"][0]["tasks"][0]["attempts"].as_array().map(Vec::len);
    assert_eq!(attempts, Some(1), "nothing was started again: {run}");
}
