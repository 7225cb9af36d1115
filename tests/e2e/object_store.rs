//! Tests clusters whose blobs are in a bucket of a real MinIO or Garage.

mod copies;
mod faults;
mod moves;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use runyard_harness::{CliOutput, HaCluster, HaClusterOptions, S3Server, wait_for, write_files};

use crate::cluster::find;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// A pipeline whose second stage prints what the first made from the submitted code.
const PIPELINE: &str = r#"version: 3
name: passes
defaults: { resources: { cpu: 0.5 } }
stages:
  make:
    run: mkdir out && cp word out/word && seq 200000 > out/numbers
    outputs: { made: out }
  read:
    run: echo "read $(cat in/word) $(tail -n 1 in/numbers)"
    inputs: { made: { from: make.made, at: in } }
"#;

/// Runs the pipeline on `word`, and returns the run's name.
#[track_caller]
fn run_with(group: &HaCluster, word: &str) -> String {
    let folder = group.folder(word);
    write_files(&folder, &[("runyard.yaml", PIPELINE), ("word", word)]);
    let run = group.submit(&folder);
    group.wait_state(&run, "succeeded");
    run
}

/// Checks that the log and the output of a run of [`run_with`] can be read.
#[track_caller]
fn assert_intact(group: &HaCluster, run: &str, word: &str) {
    wait_for("the run's log", OVER, || {
        let said = group.cli(group.root(), &["logs", run, "--no-follow"]);
        if said.stdout.contains(&format!("read {word} 200000")) {
            Ok(())
        } else {
            Err(said.to_string())
        }
    });
    let place = tempfile::tempdir_in(group.root()).expect("a folder");
    let (task, into) = (format!("{run}/make"), place.path().join("got"));
    group.cli(place.path(), &["artifacts", "get", &task, "--into", "got"]).exits(0);
    let found = find(&into, "word").expect("the output");
    assert_eq!(fs_err::read_to_string(found).expect("read"), word);
}

/// Runs a command that needs no coordinator, with only `variables` in its environment.
fn offline(folder: &Path, variables: &BTreeMap<String, String>, args: &[&str]) -> CliOutput {
    let mut command = Command::new(BINARY);
    command.env_clear().envs(variables).env("HOME", folder).env("NO_COLOR", "1");
    let output = command.args(args).current_dir(folder).stdin(Stdio::null()).output();
    CliOutput::new(format!("runyard {}", args.join(" ")), output.expect("the binary starts"))
}

/// Restarts a coordinator on the ports that it was given, which it then keeps if it restarts itself.
fn pin_ports(group: &mut HaCluster, name: &str) {
    group.kill(name);
    group.begin(name);
}

#[test]
fn blobs_move_to_minio_and_the_cluster_is_restored_from_a_backup_there() {
    let Some(s3) = S3Server::minio() else { return };
    let (url, variables) = (s3.url("team/blobs"), s3.variables());
    let options = HaClusterOptions::with_blobs(&url, variables.clone());
    let mut group =
        HaCluster::start_in(HaClusterOptions { own_blobs: true, ..options }, BINARY, 1, 1);
    pin_ports(&mut group, "c1");
    let root = group.root().to_owned();
    let before = run_with(&group, "before");

    let refused = group.cli(&root, &["cluster", "move-blobs", "s3://mistyped/blobs"]).exits(6);
    assert!(refused.stderr.contains("the bucket does not exist"), "{refused}");
    group.cli(&root, &["cluster", "move-blobs", &url]).exits(0);
    fs_err::remove_dir_all(group.home("c1").join("blobs.moved")).expect("it can go");
    let after = run_with(&group, "after");
    assert_intact(&group, &after, "after");
    let status = group.cli(&root, &["cluster", "status"]).exits(0);
    assert!(status.stderr.contains(&format!("blobs in {url}")), "{status}");

    let saved = group.cli(&root, &["backup", "save", "copy"]).exits(0);
    assert!(saved.stderr.contains("the blobs that it names are kept until"), "{saved}");
    let index = offline(&root, &variables, &["backup", "inspect", "copy", "-o", "json"]);
    let index = index.exits(0).json()["index"].as_u64();
    group.cli(&root, &["backup", "schedule", "--every", "1s", "--keep", "1000"]).exits(0);
    let file = wait_for("a scheduled backup of both runs", OVER, || {
        let listed = offline(&root, &variables, &["backup", "ls", "--dir", &url, "-o", "json"]);
        let newest = listed.exits(0).json()["items"][0].clone();
        let file = newest["file"].as_str().filter(|_| newest["index"].as_u64() >= index);
        file.map(str::to_owned).ok_or_else(|| newest.to_string())
    });
    assert!(group.cli(&root, &["backup", "ls", "-o", "json"]).exits(0).stdout.contains(&file));

    // Only the bucket and the key survive.
    let home = group.home("c1");
    let token = fs_err::read(home.join("admin.token")).expect("a token");
    fs_err::copy(home.join("sealing.key"), root.join("key")).expect("copied");
    group.kill("c1");
    fs_err::remove_dir_all(&home).expect("removed");
    let verify = ["backup", "verify", &file, "--key", "key", "--blobs", &url, "-o", "json"];
    let blobs = offline(&root, &variables, &verify).exits(0).json()["blobs"].clone();
    assert!(blobs["missing"] == 0 && blobs["needed"] != 0, "{blobs}");
    let dir = home.display().to_string();
    offline(&root, &variables, &["backup", "restore", &file, "--dir", &dir, "--key", "key"])
        .exits(0);
    fs_err::write(home.join("admin.token"), token).expect("the old token still works");
    group.begin("c1");
    assert_intact(&group, &before, "before");

    group.kill("c1");
    let packs = s3.list("team/blobs/projects/").into_iter();
    packs.filter(|object| object.key.contains("/packs/")).for_each(|pack| s3.delete(&pack.key));
    s3.put("team/blobs/projects/.keep", "");
    let lacking = offline(&root, &variables, &verify[..7]).exits(1);
    assert!(lacking.stderr.contains("for 7 days after `backup save`"), "{lacking}");
}

#[test]
fn three_coordinators_share_only_a_garage_bucket_and_survive_the_loss_of_the_leader() {
    let Some(s3) = S3Server::garage() else { return };
    let options = HaClusterOptions::with_blobs(s3.url("blobs"), s3.variables());
    let mut group = HaCluster::start_in(options, BINARY, 3, 1);
    let before = run_with(&group, "before");
    let leader = group.leader();
    let follower = group.names().into_iter().find(|name| *name != leader).expect("a follower");
    let saved = group.cli_at(&follower, &["backup", "save", "copy", "-o", "json"]).exits(0);
    assert!(saved.json()["blobs_kept_until_ms"].is_u64(), "{saved}");

    group
        .cli_at(&leader, &["user", "set", "audited", "--role", "viewer", "--all-projects"])
        .exits(0);
    let copies = format!("blobs/audit/{}/", group.id(&leader));
    wait_for("the copy of the leader's audit log", OVER, || {
        let mut files = s3.list(&copies).into_iter().filter_map(|object| s3.get(&object.key));
        let is_there = files.any(|file| String::from_utf8_lossy(&file).contains("audited"));
        if is_there { Ok(()) } else { Err("it lacks the record".to_owned()) }
    });
    group.kill(&leader);

    let after = run_with(&group, "after");
    assert_intact(&group, &before, "before");
    assert_intact(&group, &after, "after");
    let audit = group.cli_at(&follower, &["audit", "-o", "json"]);
    assert!(audit.stdout.contains("audited"), "{audit}");
    assert!(!group.root().join("blobs").exists() && !group.home(&follower).join("blobs").exists());
}
