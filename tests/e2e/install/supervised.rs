//! Tests `runyard agent --supervise` as the first process of a pod or a Slurm job.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{HaCluster, ProcessSweeper, wait_for, write_files, write_script};
use serde_json::Value;

use super::BINARY;

const OVER: Duration = Duration::from_secs(120);
const LONG: &str = r#"version: 3
name: long
stages:
  work:
    run: trap 'exit 0' TERM; while [ ! -e hold/go ]; do sleep 0.1; done
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;

/// Waits for an agent that started after `before` and has a session. Returns its PID and start
/// time.
fn agent(dir: &Path, before: u64) -> (i32, u64) {
    wait_for("an agent", OVER, || {
        let text = fs_err::read(dir.join("running.json")).map_err(|error| error.to_string())?;
        let said: Value = serde_json::from_slice(&text).map_err(|error| error.to_string())?;
        let begun = said["started_ms"].as_u64().expect("a time");
        let pid = said["process"]["pid"].as_i64().expect("a number");
        match begun > before && said["connected"] == true {
            true => Ok((i32::try_from(pid).expect("a number"), begun)),
            false => Err(said.to_string()),
        }
    })
}

#[test]
fn f24_supervisor_restarts_agent_and_requeues_its_work_on_shutdown() {
    let group = HaCluster::start(BINARY, 1, 0);
    let dir: PathBuf = group.root().join("pod");
    group.folder("hold");
    let _sweep = ProcessSweeper::of(&dir);
    let program = group.root().join("program");
    symlink(BINARY, &program).expect("linked");
    let mut first = group.begin_host("pod", &program, &dir);
    let (pid, begun) = agent(&dir, 0);
    let folder = group.folder("long");
    write_files(&folder, &[("runyard.yaml", &group.hold().named_in(LONG))]);
    let run = group.submit(&folder);
    group.wait_state(&run, "running");
    let attempts =
        || group.wait_state(&run, "running")["stages"][0]["tasks"][0]["attempts"].clone();
    kill(Pid::from_raw(pid), Signal::SIGKILL).expect("it lives");
    let (pid, begun) = agent(&dir, begun);
    assert_eq!(attempts().as_array().map(Vec::len), Some(1), "the work went on");

    // Switch to a version that rejects the flags, then roll back.
    let (bad, old) = (group.root().join("bad"), group.root().join("old"));
    let tried = group.root().join("tried");
    write_script(&bad, &format!("#!/bin/sh\necho >>'{}'\nexit 3\n", tried.display()));
    fs_err::rename(&program, &old).expect("renamed");
    fs_err::rename(&bad, &program).expect("renamed");
    kill(Pid::from_raw(pid), Signal::SIGKILL).expect("it lives");
    wait_for("two tries", OVER, || match fs_err::metadata(&tried) {
        Ok(tries) if tries.len() >= 2 => Ok(()),
        other => Err(format!("{other:?}")),
    });
    fs_err::rename(&old, &program).expect("renamed");
    let (_, begun) = agent(&dir, begun);
    assert_eq!(attempts().as_array().map(Vec::len), Some(1), "the work went on");

    kill(Pid::from_raw(first.id().cast_signed()), Signal::SIGTERM).expect("it lives");
    assert!(first.wait().expect("it ends").success());
    // The stage exits with status 0, but has neither succeeded nor failed: it waits for another host.
    let said = group.cli(group.root(), &["describe", &run]).exits(0).stdout;
    assert!(said.contains("the node's pod or job is terminating"), "{said}");
    let mut first = group.begin_host("pod", &program, &dir);
    agent(&dir, begun);
    group.hold().release();
    let done = group.wait_state(&run, "succeeded");
    let attempts = done["stages"][0]["tasks"][0]["attempts"].as_array().map(Vec::len);
    assert_eq!(attempts, Some(2), "{done}");
    kill(Pid::from_raw(first.id().cast_signed()), Signal::SIGTERM).expect("it lives");
    assert!(first.wait().expect("it ends").success());
}
