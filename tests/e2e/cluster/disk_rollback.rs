//! Tests disk rollback detection. A coordinator restored to an older disk state lacks entries that
//! it acknowledged, and cannot tell by itself.

use std::path::Path;
use std::process::Command;

use runyard_harness::{HaCluster, wait_for, write_files};
use serde_json::Value;

use super::{BINARY, OVER, SHORT};

/// Copies a directory with `cp -a`, as operators do.
fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status().expect("cp");
    assert!(copied.success(), "{} is copied to {}", from.display(), to.display());
}

/// Returns the log index that the coordinator in `home` has persisted for peer `id`, and so will
/// know after a restart.
fn heard(home: &Path, id: &str) -> Result<u64, String> {
    let text = fs_err::read(home.join("heard.json")).map_err(|error| error.to_string())?;
    let heard: Value = serde_json::from_slice(&text).map_err(|error| error.to_string())?;
    let number = u64::from_str_radix(id, 16).expect("an id").to_string();
    Ok(heard["peers"][&number]["kept_index"].as_u64().unwrap_or_default())
}

/// Starts a coordinator, waits for it to exit, and checks that it reports the disk rollback and
/// `remedy`.
fn wait_put_back(group: &mut HaCluster, name: &str, remedy: &str) {
    let log = group.home(name).with_extension("log");
    let said_before = fs_err::read_to_string(&log).expect("its log").len();
    group.launch(name);
    let ended = group.wait_end(name, OVER);
    let said = fs_err::read_to_string(&log).expect("its log").split_off(said_before);
    assert!(!ended.contains("exit status: 0"), "{ended}: {said}");
    assert!(said.contains("rolled back to an older state") && said.contains(remedy), "{said}");
}

#[test]
#[ignore = "long: restores and replaces one of three coordinators"]
fn f6_coordinator_with_rolled_back_disk_never_votes_and_nothing_is_lost() {
    let mut group = HaCluster::start(BINARY, 3, 0);
    let short = group.folder("short");
    write_files(&short, &[("runyard.yaml", SHORT)]);
    let id = group.id("c3");
    let remedy = format!("runyard cluster replace {id}");

    let (home, older) = (group.home("c3"), group.root().join("older"));
    group.kill("c3");
    copy(&home, &older);
    group.begin("c3");
    group.submit(&short);
    group.wait_in_step();
    let status = group.cli(group.root(), &["cluster", "status", "-o", "json"]).exits(0).json();
    let reached = status["index"].as_u64().expect("an index");

    // Only c2 and c3 will have the next submission.
    group.kill("c1");
    let acknowledged = group.submit(&short);
    wait_for("c2 to keep what it has heard of c3", OVER, || {
        let kept = heard(&group.home("c2"), &id)?;
        if kept >= reached { Ok(()) } else { Err(format!("{kept} of {reached}")) }
    });
    group.kill("c3");
    fs_err::remove_dir_all(&home).expect("removed");
    copy(&older, &home);
    group.kill("c2");
    group.begin("c2");
    wait_put_back(&mut group, "c3", &remedy);

    // Without c2, no peer can detect the rollback: c1 and c3 would form a majority that lacks the
    // submission.
    group.kill("c2");
    group.begin("c1");
    wait_put_back(&mut group, "c3", &remedy);
    group.begin("c2");
    wait_for("what was acknowledged", OVER, || {
        let said = group.cli(group.root(), &["ps", "--all", "--stale=never"]);
        if said.stdout.contains(&acknowledged) { Ok(()) } else { Err(said.to_string()) }
    });
    group.submit(&short);

    // Replace the rolled-back coordinator.
    let status = group.cli(group.root(), &["cluster", "status"]).exits(0);
    assert!(status.stderr.contains(&format!("{id}: its disk was rolled back")), "{status}");
    let made = group.cli(group.root(), &["cluster", "replace", &id, "-o", "json"]).exits(0);
    group.add_by("c4", &made.json());
    wait_for("c3 to be out", OVER, || match group.roles()?.get("c3") {
        Some(role) if role != "removed" => Err(role.clone()),
        _ => Ok(()),
    });
    group.wait_voters(3);
}
