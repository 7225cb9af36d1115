//! Tests that repeated agent crashes do not affect workers, their output or their exit status.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use runyard_harness::{Cluster, HaCluster, SeededRng, program_copy, scaled_timeout, wait_for};

use super::{BINARY, OVER, log, repository, submit, tasks, wait_running};
use crate::random_pause::random_pause;

const WORKERS: usize = 20;
const LINES: usize = 60;
/// The index and exit code of the worker that fails.
const BAD: (usize, i32) = (13, 7);
/// How many times the agent is killed while all workers run. It is also upgraded once in between.
const KILLS: usize = 8;
/// The limit on the median time from an agent's start until the cluster knows of its workers. A
/// busy machine may exceed it occasionally.
const ADOPTED: Duration = Duration::from_secs(2);

const PIPELINE: &str = r#"version: 3
name: many
stages:
  work:
    run: |
      i=0
      line() { i=$((i+1)); echo "$RUNYARD_MATRIX_N: line $i of 60"; }
      while [ $i -lt 50 ]; do line; sleep 0.2; done
      while [ ! -e hold/go ]; do sleep 0.2; done
      while [ $i -lt 60 ]; do line; sleep 0.05; done
      if [ "$RUNYARD_MATRIX_N" = 13 ]; then exit 7; fi
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    matrix:
      axes: { n: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19] }
      fail-fast: false
    resources: { cpu: 0.1 }
"#;

/// Returns how many sessions the coordinator has opened. Each starts with a hello that lists the
/// live workers.
fn sessions(cluster: &Cluster) -> usize {
    let log = cluster.root().join("cluster/logs/coordinator.log");
    fs_err::read_to_string(log).expect("a log").matches("session opened").count()
}

/// Restarts the killed agent and waits for its next session. Returns how long that took.
fn start_again(cluster: &mut Cluster) -> Duration {
    let (begun, before) = (Instant::now(), sessions(cluster));
    cluster.start("node-1");
    wait_for("the next session", OVER, || match sessions(cluster) {
        opened if opened > before => Ok(()),
        opened => Err(format!("{opened} so far")),
    });
    begun.elapsed()
}

/// Upgrades the agent in place to the binary `program`.
fn upgrade(cluster: &Cluster, program: &Path) {
    let (dir, before) = (cluster.agent_dir("node-1").display().to_string(), sessions(cluster));
    let program = program.display().to_string();
    let said = cluster.cli(cluster.root(), &["agent", "upgrade", "--dir", &dir, &program]).exits(0);
    assert!(sessions(cluster) > before, "{said}");
}

#[test]
#[ignore = "long: twenty workers and nine restarts of their agent"]
fn f24_twenty_workers_survive_repeated_agent_kills() {
    let mut dice = SeededRng::new();
    let own = tempfile::tempdir().expect("a folder");
    let passes = std::os::unix::fs::PermissionsExt::from_mode(0o711);
    std::fs::set_permissions(own.path(), passes).expect("it is ours");
    let program = program_copy(Path::new(BINARY), own.path().join("runyard"));
    let mut cluster = Cluster::builder(&program).agents(1).start();
    let hold = cluster.hold();
    let folder = repository(&cluster, "many", &hold.named_in(PIPELINE));
    let run = submit(&cluster, &folder);
    wait_running(&cluster, &run, "work", WORKERS);
    let mut took = Vec::new();
    for round in 0..KILLS {
        if round == KILLS / 2 {
            upgrade(&cluster, &program);
        }
        cluster.kill("node-1");
        random_pause(&mut dice, 0..400);
        // No worker ends before it is released, and none is replaced while the agent is down. Poll
        // only because a live shim may be slow to respond.
        wait_for("all workers to outlive their agent", OVER, || match cluster.shims("node-1") {
            WORKERS => Ok(()),
            alive => Err(format!("{alive} of {WORKERS} live")),
        });
        took.push(start_again(&mut cluster));
        random_pause(&mut dice, 0..600);
    }
    // Kill the agent again while the workers finish: before the kill, while it is down, or after it
    // returns.
    hold.release();
    random_pause(&mut dice, 0..1_000);
    cluster.kill("node-1");
    random_pause(&mut dice, 0..400);
    took.push(start_again(&mut cluster));
    took.sort();
    assert!(took[took.len() / 2] <= scaled_timeout(ADOPTED), "they were adopted after {took:?}");

    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "failed", "one of them fails, as it should: {over}");
    let all = tasks(&over, "work");
    assert_eq!(all.len(), WORKERS, "{over}");
    for (n, task) in all.iter().enumerate() {
        let attempts = task["attempts"].as_array().expect("attempts");
        assert_eq!(attempts.len(), 1, "it was started once: {task}");
        let (outcome, status) = if n == BAD.0 { ("failure", BAD.1) } else { ("succeeded", 0) };
        assert_eq!(attempts[0]["outcome"], outcome, "{task}");
        assert_eq!(attempts[0]["workers"][0]["exit_code"], status, "{task}");
        let lines: Vec<String> = (1..=LINES).map(|i| format!("{n}: line {i} of {LINES}")).collect();
        let seen = log(&cluster, &format!("{run}/work[{n}]"));
        assert_eq!(seen.lines().collect::<Vec<_>>(), lines, "the log of {n} is not whole");
    }
    wait_for("no shim to be left", OVER, || match cluster.shims("node-1") {
        0 => Ok(()),
        left => Err(format!("{left} shims")),
    });
}

#[test]
fn agent_reexec_reaps_its_previous_child_processes() {
    let mut group = HaCluster::start(BINARY, 1, 1);
    let numbers = |program: &str, args: &[&str]| -> Vec<String> {
        let said = Command::new(program).args(args).output().expect("procps");
        String::from_utf8_lossy(&said.stdout).split_whitespace().map(str::to_owned).collect()
    };
    let home = group.home("node-1").display().to_string();
    let agent = numbers("pgrep", &["-f", &format!("runyard agent --dir {home}")]);
    let before = numbers("ps", &["-o", "pid=", "--ppid", &agent[0]]);
    assert!(!before.is_empty(), "it has a zygote at least");
    group.signal("node-1", Signal::SIGUSR2);
    wait_for("those of before to be gone", OVER, || {
        let is_there = |pid: &&String| Path::new("/proc").join(pid).exists();
        let left: Vec<&String> = before.iter().filter(is_there).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}
