//! Tests a reboot: all of a host's processes die at once and the kernel's boot ID changes.

use std::path::Path;

use runyard_harness::{Cluster, skip, wait_for, write_script};

use super::{BINARY, OVER, log, repository, submit, tasks, wait_running};

const PIPELINE: &str = r#"version: 3
name: long
stages:
  work:
    run: |
      echo "begun"
      if [ "$RUNYARD_ATTEMPT" = "long-1/work.1" ]; then sleep 1000; fi
      echo "done"
"#;

/// Returns a wrapper binary that fakes the boot ID once the file `boot` exists, by mounting it over
/// the kernel's in a namespace that only the agent sees.
fn binary_with_boot(folder: &Path, boot: &Path) -> std::path::PathBuf {
    let script = format!(
        r#"#!/bin/sh
boot='{}'
if [ "$1" = agent ] && [ -f "$boot" ]; then
  exec unshare --mount sh -c '
    mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"' "$boot" '{BINARY}' "$@"
fi
exec '{BINARY}' "$@"
"#,
        boot.display()
    );
    let path = folder.join("runyard");
    write_script(&path, &script);
    path
}

#[test]
fn f30_attempts_running_before_a_reboot_are_reported_lost() {
    let may = std::process::Command::new("unshare").args(["--mount", "true"]).output();
    match may {
        Ok(done) if done.status.success() => {}
        other => return skip(format!("mounts of its own need root: {other:?}")),
    }
    let folder = tempfile::tempdir().expect("a folder");
    let boot = folder.path().join("boot_id");
    let mut cluster = Cluster::builder(binary_with_boot(folder.path(), &boot)).agents(1).start();
    let repository = repository(&cluster, "long", PIPELINE);
    let run = submit(&cluster, &repository);
    wait_running(&cluster, &run, "work", 1);
    wait_for("its first line", OVER, || match log(&cluster, &format!("{run}/work")).as_str() {
        "begun\n" => Ok(()),
        other => Err(other.to_owned()),
    });
    let node = |cluster: &Cluster| {
        cluster.cli(cluster.root(), &["nodes", "get", "node-1", "-o", "json"]).exits(0).json()
    };
    let before = node(&cluster)["boot_id"].clone();

    cluster.kill_host("node-1");
    fs_err::write(&boot, "00000000-0000-4000-8000-000000000001\n").expect("written");
    cluster.start("node-1");

    let over = cluster.wait_over(&run, OVER);
    let task = &tasks(&over, "work")[0];
    let first = &task["attempts"][0];
    assert_eq!(first["outcome"], "error", "nobody knows how it ended: {over}");
    let why = first["reason"].as_str().unwrap_or_default();
    assert!(why.contains("the host went down while the worker was running"), "{over}");
    assert_eq!(over["state"], "succeeded", "what is not the stage's fault is tried again: {over}");
    assert_eq!(task["attempts"].as_array().map_or(0, Vec::len), 2, "{over}");
    assert_eq!(log(&cluster, &format!("{run}/work")), "begun\ndone\n", "the second attempt's");
    assert_ne!(node(&cluster)["boot_id"], before, "the node is known to have been started anew");
}
