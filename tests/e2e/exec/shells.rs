//! Tests the stages that `runyard shell` starts: their set-up, changed files and idle timeout.

use std::path::Path;

use super::*;

/// Runs `runyard shell` with `args`, and gives it `script` as its input.
fn shell(cluster: &Cluster, folder: &Path, args: &[&str], script: &str) -> CliOutput {
    let command = cluster.command(folder, &[&["shell"], args].concat());
    CliOutput::new(format!("runyard shell {}", args.join(" ")), fed(command, script.as_bytes()))
}

#[test]
fn shell_has_its_set_up_and_its_changed_files_are_kept_and_resumed() {
    let cluster = Cluster::shared(BINARY);
    cluster.set_secret("API_KEY", "hunter2-hunter2");
    let desk = cluster.folder("desk");
    write_files(&desk, &[("train.py", "lr = 1\n"), ("data/rows", "rows\n")]);

    let note = "${{ params.x }} $${{ '}}";
    let variable = format!("NOTE={note}");
    let flags = ["--input", "data=file:data", "--env", &variable, "--secret", "API_KEY"];
    let script = r#"cat "$RUNYARD_INPUT_DATA/rows"; echo "$NOTE $API_KEY ${MLFLOW_TRACKING_URI:+tracked}"
        echo 'lr = 2' > train.py; head -c 200000 /dev/zero > large"#;
    let first = shell(&cluster, &desk, &[&flags[..], &["--max-changes", "100kB"]].concat(), script);
    let first = first.exits(0);
    assert_eq!(first.stdout, format!("rows\n{note} hunter2-hunter2 tracked\n"), "{first}");
    for text in ["are kept, up to", "kept 1 changed file", "large", "--resume-from shell-1"] {
        assert!(first.stderr.contains(text), "{text}: {first}");
    }

    let reopened = shell(&cluster, &desk, &["shell-1"], r#"cat train.py; echo "$NOTE""#).exits(0);
    assert_eq!(reopened.stdout, format!("lr = 2\n{note}\n"), "{reopened}");
    let second = shell(&cluster, &desk, &["--resume-from", "shell-1"], "cat train.py").exits(0);
    assert_eq!(second.stdout, "lr = 2\n", "{second}");
    assert!(second.stderr.contains("kept 1 changed file"), "the edit is not lost now: {second}");
}

const CRASHES: &str = r#"version: 3
name: crash
params: { lr: { type: float, default: 0.1 } }
defaults: { resources: { cpu: 0.5 }, retry: 0 }
stages:
  prepare:
    run: echo rows > rows
    outputs: { rows: rows }
  train:
    run: mkdir out; echo "half at $RUNYARD_PARAM_LR" > out/model; exit 3
    env: { COLOUR: teal }
    inputs: { rows: prepare.rows }
    outputs: { model: out }
"#;

#[test]
fn shell_opens_a_failed_stage_or_one_of_the_local_file() {
    let cluster = Cluster::shared(BINARY);
    let desk = cluster.folder("desk");
    write_files(&desk, &[("runyard.yaml", CRASHES), ("code", "old\n")]);
    cluster.cli(&desk, &["run"]).exits(1);
    write_files(&desk, &[("code", "new\n")]);
    let script =
        r#"cat code "$RUNYARD_INPUT_ROWS/rows" out/model; echo "$COLOUR $RUNYARD_PARAM_LR""#;

    let failed = shell(&cluster, &desk, &["crash-1/train"], script).exits(0);
    assert_eq!(failed.stdout, "old\nrows\nhalf at 0.1\nteal 0.1\n", "{failed}");
    assert!(failed.stderr.contains("mkdir out; echo"), "it names the stage's command: {failed}");

    let local = shell(&cluster, &desk, &["--stage", "train", "-p", "lr=0.5"], script).exits(0);
    assert_eq!(local.stdout, "new\nrows\nteal 0.5\n", "{local}");

    let succeeded = shell(&cluster, &desk, &["crash-1/prepare"], "").exits(6);
    assert!(succeeded.stderr.contains("has no running worker"), "{succeeded}");
    shell(&cluster, &desk, &["-p", "lr=1"], "").exits(3);
}

#[test]
fn shell_stays_while_its_gpu_is_busy_but_not_for_a_neighbour_or_a_forgotten_forward() {
    let cluster = Cluster::builder(BINARY).agents(1).gpus(2).start();
    let desk = cluster.folder("desk");
    write_files(&desk, &[("notes", "mine\n")]);
    let start = |gpus: &str, idle: &str, script: &str| {
        let flags = ["--gpus", gpus, "--cpus", "0.25", "--idle", idle, "--keep"];
        shell(&cluster, &desk, &flags, script).exits(0);
    };
    let job = "sleep 600 > /dev/null 2>&1 &";
    start("1", "7s", job);
    start("0.5", "1h", "");
    // Its job only waits, so the load on the device is its neighbour's.
    start("0.5", "8s", job);
    let _forgotten = ports::forward(&cluster, "shell-3", 1);

    assert_eq!(cluster.wait_over("shell-3", OVER)["state"], "succeeded");
    // The first shell has now had no session for longer than its timeout.
    assert_eq!(cluster.run("shell-1").expect("a run")["state"], "running");
}

#[test]
fn jupyter_that_is_not_installed_is_an_error_and_releases_the_stage() {
    let cluster = Cluster::shared(BINARY);
    let desk = cluster.folder("desk");
    write_files(&desk, &[("notes", "mine\n")]);
    let said = shell(&cluster, &desk, &["--jupyter", "--env", "PATH=/usr/bin:/bin"], "").exits(1);
    assert!(said.stderr.contains("add `jupyterlab`"), "{said}");
    assert_eq!(cluster.wait_over("shell-1", OVER)["state"], "cancelled");
}
