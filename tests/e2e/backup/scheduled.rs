//! Tests scheduled backups.

use std::collections::BTreeSet;

use serde_json::Value;

use super::*;

const SHORT: &str = "version: 3\nname: short\nstages:\n  say: { run: echo hello }\n";

/// Waits until the newest backup contains `runs` runs, and returns it.
fn newest(group: &HaCluster, runs: u64, verb: &[&str]) -> Value {
    wait_for(&format!("a backup with {runs} runs"), OVER, || {
        let said = group.cli(group.root(), verb);
        let newest = match said.code {
            Some(0) => said.json()["items"][0].clone(),
            _ => Value::Null,
        };
        if newest["runs"] == runs { Ok(newest) } else { Err(said.to_string()) }
    })
}

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn scheduled_backups_survive_leader_change_and_can_be_restored() {
    let mut group = HaCluster::start(BINARY, 3, 1);
    let root = group.root().to_owned();
    let folder = repository(&group, SHORT, "short");
    let by_itself = group.cli(&root, &["backup", "schedule", "-o", "json"]).exits(0).json();
    assert!(by_itself["every_ms"] == 21_600_000 && by_itself["keep"] == 28, "{by_itself}");
    let first = group.submit(&folder);
    group.wait_state(&first, "succeeded");
    let often = ["backup", "schedule", "--every", "2s", "--keep", "3"];
    group.cli(&root, &often).exits(0);
    let listed = ["backup", "ls", "-o", "json"];
    newest(&group, 1, &listed);

    let killed = group.leader();
    group.kill(&killed);
    let second = group.submit(&folder);
    group.wait_state(&second, "succeeded");
    newest(&group, 2, &listed);
    let events = group.cli(&root, &["events", "-o", "jsonl"]).exits(0);
    let made: Vec<&str> =
        events.stdout.lines().filter(|event| event.contains("backup.made")).collect();
    let file = |event: &str| {
        let at = event.find(".backup,").expect("a file");
        event[..at].rsplit('"').next().expect("its name").to_owned()
    };
    let files: BTreeSet<String> = made.iter().map(|event| file(event)).collect();
    assert!(made.len() > 1 && files.len() == made.len(), "each was made once: {made:#?}");

    // Listing and restoring backups needs no running coordinator.
    let names = group.names();
    let key = root.join("kept.key");
    fs_err::copy(home(&group, &killed).join("sealing.key"), &key).expect("copied");
    names.iter().filter(|name| **name != killed).for_each(|name| group.kill(name));
    let store = shown(&root.join("blobs"));
    let latest = newest(&group, 2, &["backup", "ls", "--dir", &store, "-o", "json"]);
    let latest_file = latest["file"].as_str().expect("a file").to_owned();
    names.iter().for_each(|name| fs_err::remove_dir_all(home(&group, name)).expect("removed"));
    let dir = shown(&home(&group, "c1"));
    let restore = ["backup", "restore", &latest_file, "--dir", &dir, "--key", &shown(&key)];
    group.cli(&root, &restore).exits(0);
    group.begin("c1");
    for run in [&first, &second] {
        group.wait_state(run, "succeeded");
    }
    // The restored cluster continues the schedule, unhindered by the previous generation's backups.
    wait_for("a backup of the new group", OVER, || {
        let said = group.cli(&root, &listed);
        let generation = |value: &Value| value["generation"].as_u64();
        match said.code {
            Some(0) if generation(&said.json()["items"][0]) > generation(&latest) => Ok(()),
            _ => Err(said.to_string()),
        }
    });
    let said = group.cli(&root, &["backup", "schedule", "--off", "-o", "json"]).exits(0).json();
    assert!(said["every_ms"].is_null() && said["keep"] == 3, "{said}");
}
