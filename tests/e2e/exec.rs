//! Tests access to running workers: commands, terminals, ports, files, SSH and authorization.

mod access;
mod files;
mod notebooks;
mod ports;
mod shells;
mod terminals;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, processes_of, scaled_timeout, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// A stage that runs until the test releases it.
const PIPELINE: &str = r#"version: 3
name: long
defaults: { resources: { cpu: 0.5 }, cache: false, retry: 0 }
stages:
  wait:
    env: { COLOUR: teal }
    run: |
      echo here > mark
      while [ ! -e hold/go ]; do sleep 0.1; done
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;

/// Starts a one-node cluster and a run of `pipeline`. Returns the cluster and the run's name once
/// it is running.
fn running(pipeline: &str) -> (Cluster, String) {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let run = begin(&cluster, pipeline);
    (cluster, run)
}

fn begin(cluster: &Cluster, pipeline: &str) -> String {
    let folder = cluster.folder("repository");
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(pipeline))]);
    let said = cluster.cli(&folder, &["run", "--wait-for", "running"]).exits(0);
    said.stdout.trim().to_owned()
}

/// Runs `command` with `input` on its stdin.
pub(crate) fn fed(mut command: Command, input: &[u8]) -> Output {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary starts");
    let mut stdin = child.stdin.take().expect("piped");
    let input = input.to_vec();
    // Ignore write errors: the command may stop reading early.
    let feeding = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output().expect("it ends");
    feeding.join().expect("no panic");
    output
}

#[test]
fn exec_runs_in_the_stage_environment() {
    let (cluster, run) = running(PIPELINE);
    let exec = |args: &[&str]| cluster.cli(cluster.root(), &[&["exec", &run], args].concat());
    let script = r#"cat mark; echo "$COLOUR $RUNYARD_STAGE $OWN"; ls -d /proc/[0-9]* 2>/dev/null | wc -l; echo no >&2; exit 7"#;
    let said = exec(&["-e", "OWN=mine", "--", "sh", "-c", script]);
    let said = said.exits(7);
    let lines: Vec<&str> = said.stdout.lines().collect();
    assert_eq!(lines[..2], ["here", "teal wait mine"], "{said}");
    let nodes = cluster.cli(cluster.root(), &["nodes", "ls", "-o", "json"]).exits(0).json();
    let isolation = nodes["items"][0]["isolation"].as_str().expect("the node's isolation");
    if isolation.contains("(PID namespace)") {
        let processes: u32 = lines[2].parse().expect("a count");
        assert!(processes < 12, "it sees the host's: {said}");
    } else {
        runyard_harness::skip(format!("hidden processes: {isolation}"));
    }
    assert_eq!(said.stderr, "no\n", "{said}");

    // Commands run directly, without a shell. An unknown command is reported.
    exec(&["true"]).exits(0);
    let missing = exec(&["no-such-command"]).exits(127);
    assert!(missing.stderr.contains("command not found: no-such-command"), "{missing}");

    // Echo more data than all the buffers along the path can hold.
    let bytes: Vec<u8> = (0..8 << 20_u32).map(|n| (n / 253) as u8).collect();
    let command = cluster.command(cluster.root(), &["exec", "-i", &run, "cat"]);
    let echoed = fed(command, &bytes);
    assert!(echoed.status.success(), "{}", String::from_utf8_lossy(&echoed.stderr));
    assert!(echoed.stdout == bytes, "{} of {} bytes", echoed.stdout.len(), bytes.len());
}

#[test]
fn exec_command_ends_with_its_stage_or_its_client() {
    let (mut cluster, run) = running(PIPELINE);
    let root = cluster.root().to_owned();
    let sleeps = |seconds: &str| {
        processes_of(&root).iter().filter(|line| line.trim() == format!("sleep {seconds}")).count()
    };
    let wait_sleeps = |seconds: &str, count: usize| {
        wait_for(&format!("{count} × sleep {seconds}"), OVER, || match sleeps(seconds) {
            now if now == count => Ok(()),
            now => Err(format!("{now}")),
        });
    };
    let begin = |cluster: &Cluster, seconds: &str| {
        let begun = cluster.cli_begun(cluster.root(), &["exec", &run, "sleep", seconds]);
        wait_sleeps(seconds, 1);
        begun
    };
    let mut killed = begin(&cluster, "4711");
    killed.kill().expect("killed");
    killed.wait().expect("it ends");
    wait_sleeps("4711", 0);

    // The stage outlives its agent, but an `exec` session through that agent does not.
    let lost = begin(&cluster, "4712");
    cluster.kill("node-1");
    let said = lost.wait_with_output();
    let told = String::from_utf8_lossy(&said.stderr);
    assert!(said.status.code() == Some(69) && told.contains("node-1"), "{told}");
    wait_sleeps("4712", 0);
    cluster.start("node-1");
    cluster.wait_session("node-1");

    let stays = begin(&cluster, "4716");
    cluster.hold().release();
    let ended = stays.wait_with_output();
    let said = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert_eq!(ended.status.code(), Some(137), "{said}");
    assert!(said.contains("the stage has ended"), "{said}");
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");
    let late: CliOutput = cluster.cli(cluster.root(), &["exec", &run, "true"]).exits(6);
    assert!(late.stderr.contains("long-1 has no running worker"), "{late}");
}

#[test]
fn attach_streams_output_and_reports_how_the_stage_ends() {
    let script = "      echo begun\n      while [ ! -e hold/go ]; do sleep 0.1; done\n      echo over; exit 5\n";
    let (head, tail) = PIPELINE.split_once("      echo here > mark\n").expect("the first line");
    let (_, inputs) = tail.split_once("done\n").expect("the last line");
    let (cluster, run) = running(&format!("{head}{script}{inputs}"));
    let mut looks = cluster.cli_begun(cluster.root(), &["attach", &run]);
    let mut shown = BufReader::new(looks.stdout.take().expect("it is kept"));
    // Earlier output is shown too, no matter when the client attaches.
    let mut stdout = String::new();
    shown.read_line(&mut stdout).expect("a line");
    cluster.hold().release();
    shown.read_to_string(&mut stdout).expect("the rest");
    let seen = looks.wait_with_output();
    let stderr = String::from_utf8_lossy(&seen.stderr);
    assert_eq!((seen.status.code(), &*stdout), (Some(5), "begun\nover\n"), "{stderr}");
    assert!(stderr.contains("runyard shell long-1"), "{stderr}");
}
