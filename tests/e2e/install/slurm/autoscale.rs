//! Tests `runyard nodes autoscale` on a two-node Slurm, as a user who is neither root nor an admin.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;

use runyard_harness::{CONTAINER_ENGINE, program_copy};

use super::*;

const NOBODY: u32 = 65_534;

const SWEEP: &str = r#"version: 3
name: sweep
stages:
  search:
    run: |
      sleep 1; echo "{\"loss\": $RUNYARD_PARAM_X}" >> "$RUNYARD_METRICS"
    resources: { cpu: 0.25 }
    timeout: 2m
    tune:
      parameters: { x: { values: [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12] } }
      metric: { name: loss, goal: min }
      method: grid
      trials: 12
      parallel: 12
"#;

const GANG: &str = r#"version: 3
name: gang
stages:
  both: { run: echo "rank $NODE_RANK", nodes: 2, timeout: 2m, resources: { cpu: 0.1 } }
"#;

/// The autoscaler's process, which is killed on drop.
struct Autoscaler(Child);

impl Drop for Autoscaler {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "long: starts Slurm"]
fn autoscaler_runs_a_sweep_a_gang_and_a_long_training_on_slurm_and_leaves_no_job() {
    if skip_without(&PROGRAMS) {
        return;
    }
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let home = cluster.folder("home");
    let _sweep = ProcessSweeper::of(&home);
    let slurm = Slurm::with_nodes(cluster.folder("scheduler"), "pgid", 2);
    let cli = |args: &[&str]| cluster.cli(&cluster.folder("empty"), args);
    let submit = |name: &str, pipeline: &str| {
        let folder = cluster.folder(name);
        write_files(&folder, &[("runyard.yaml", pipeline)]);
        cluster.cli(&folder, &["run", "-d", "--strict"]).exits(0).stdout.trim().to_owned()
    };
    let succeeds = |run: &str| {
        let ended = cluster.wait_over(run, OVER);
        assert_eq!(ended["state"], "succeeded", "{ended}\n{}", slurm.log("autoscaler"));
        ended
    };
    let jobs = |format: &str| slurm.says("squeue", &["--noheader", format]);
    let wait_no_job = || {
        wait_for("no job to be left", OVER, || match jobs("--format=%j %T")? {
            left if left.is_empty() => Ok(()),
            left => Err(format!("{left}\n{}", slurm.log("autoscaler"))),
        });
    };

    // The user may be unable to reach the directory of the build.
    let binary = program_copy(BINARY.as_ref(), home.join("runyard"));
    let is_root = nix::unistd::geteuid().is_root();
    if is_root {
        chown(&home, Some(NOBODY), Some(NOBODY)).expect("changed");
    }
    let token = cli(&["token", "create", "pool", "gpu", "-q"]).exits(0).stdout;
    let join = format!("{}@{}", token.trim(), cluster.address());
    let start = |join: Option<&str>| {
        let mut command = Command::new(&binary);
        command.args(["nodes", "autoscale", "--max", "2", "--idle", "5s"]);
        command.args(["--", "sbatch", "--time", "30", "--mem", "400"]);
        command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", &home).current_dir(&home);
        command.env("SLURM_CONF", slurm.dir.join("slurm.conf")).env(CONTAINER_ENGINE, "none");
        command.envs(join.map(|join| ("RUNYARD_JOIN", join)));
        if is_root {
            command.uid(NOBODY).gid(NOBODY);
        }
        let path = slurm.dir.join("autoscaler");
        let log = std::fs::File::options().create(true).append(true).open(path).expect("a log");
        Autoscaler(command.stderr(log).spawn().expect("it starts"))
    };

    let (began, marker) = (Instant::now(), slurm.dir.join("started"));
    let wrap = format!("--wrap=touch {}", marker.display());
    slurm.says("sbatch", &["--output=/dev/null", &wrap]).expect("submitted");
    wait_for("a plain job", OVER, || marker.exists().then_some(()).ok_or_else(String::new));
    let plain_delay = began.elapsed();
    slurm.wait_idle();

    // A command without a time limit is told what it lacks.
    let autoscaler = start(Some(&join));
    wait_for("the pool to be known", OVER, || {
        let refused = cli(&["run", "-d", "--strict", "--", "true"]);
        if refused.stderr.contains("--time-limit") {
            Ok(())
        } else {
            Err(format!("{refused}\n{}", slurm.log("autoscaler")))
        }
    });
    wait_no_job();

    let began = Instant::now();
    let first = cli(&["run", "-d", "--strict", "--time-limit", "1m", "--", "true"]).exits(0);
    succeeds(first.stdout.trim());
    println!("first task: done after {:?}; sbatch alone: {plain_delay:?}", began.elapsed());

    // A restart needs no token, and continues with the same jobs.
    let sweep = submit("sweep", SWEEP);
    wait_for("a second job", OVER, || {
        let listed = jobs("--format=%j")?;
        let has_ended = cluster.run(&sweep)?["state"] == "succeeded";
        if listed.lines().count() == 2 || has_ended { Ok(()) } else { Err(listed) }
    });
    drop(autoscaler);
    let _autoscaler = start(None);
    let ended = succeeds(&sweep);
    assert_eq!(ended["stages"][0]["tasks"].as_array().map(Vec::len), Some(12), "{ended}");
    wait_no_job();

    succeeds(&submit("gang", GANG));
    let log = slurm.log("autoscaler");
    assert_eq!(log.matches("with 2 nodes").count(), 1, "{log}");

    // The training saves when its job runs out of time, and finishes in another.
    let training = submit("days", &TRAINING.replace("!= xx", "!= x"));
    wait_for("the training", OVER, || {
        let log = cli(&["logs", "--no-follow", &format!("{training}/train")]).stdout;
        if log.contains("training in") { Ok(()) } else { Err(log) }
    });
    for job in jobs("--format=%i").expect("listed").lines() {
        // An idle job may just have ended.
        let _ = slurm.says("scontrol", &["update", &format!("JobId={job}"), "TimeLimit=2"]);
    }
    let ended = succeeds(&training);
    assert!(attempts(&ended, "train").len() >= 2, "{ended}");

    wait_no_job();
    wait_for("no node to be left", OVER, || match cli(&["nodes", "ls", "-q"]).stdout {
        left if left.trim().is_empty() => Ok(()),
        left => Err(left),
    });
    let events = cli(&["events"]).exits(0).stdout;
    assert!(!events.contains("unreachable") && !events.contains("alarm"), "{events}");
    let log = slurm.log("autoscaler");
    assert!(!log.contains("starting nothing"), "{log}");
}
