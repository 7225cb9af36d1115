//! Tests that `dev` adopts the processes of a killed `dev`, restarts those that die, and leaves
//! nothing behind.

use std::io::{BufRead, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{
    ProcessSweeper, UserHome, free_address, processes_of, wait_for, wait_none_left, write_files,
};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PATIENCE: Duration = Duration::from_secs(120);

struct Dev {
    child: Child,
    /// Its stderr output up to the point where it was ready.
    said: String,
}

impl Drop for Dev {
    /// Stops `dev`, so that a failed test leaves nothing behind.
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGINT);
            let _ = self.child.wait();
        }
    }
}

/// Starts `dev` in `folder` and waits until it is ready.
fn dev(folder: &Path) -> Dev {
    dev_on_port(folder, 0)
}

fn dev_on_port(folder: &Path, port: u16) -> Dev {
    let mut child = bare(folder)
        .args(["dev", "--port", &port.to_string(), "--gateway-port", "0"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let mut lines = BufReader::new(child.stderr.take().expect("piped"));
    let mut said = String::new();
    while !said.contains("Press Ctrl-C to stop the cluster") {
        let read = lines.read_line(&mut said).expect("text");
        assert!(read > 0, "dev ended: {said}");
    }
    // Drain later output so that the pipe does not fill up.
    std::thread::spawn(move || std::io::copy(&mut lines, &mut std::io::sink()));
    Dev { child, said }
}

fn bare(folder: &Path) -> Command {
    let mut command = Command::new(BINARY);
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("RUNYARD_"))
    {
        command.env_remove(name);
    }
    command
        .current_dir(folder)
        .env("XDG_CONFIG_HOME", folder.join("config"))
        .env("XDG_CACHE_HOME", folder.join("cache"))
        .stdin(Stdio::null());
    command
}

fn pid_of(folder: &Path, name: &str) -> i32 {
    let path = folder.join(format!(".runyard/dev/pids/{name}.json"));
    let text = std::fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let value: serde_json::Value = serde_json::from_str(&text).expect("json");
    value["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).expect("a number")
}

#[test]
fn dev_adopts_and_restarts_processes_and_cleans_up_on_exit() {
    let dir = tempfile::tempdir().expect("a folder");
    let folder = dir.path().canonicalize().expect("is there");
    // A killed `dev` leaves its processes to the next one, which may never come.
    let _sweep = ProcessSweeper::of(&folder);
    write_files(
        &folder,
        &[("runyard.yaml", "version: 3\nname: long\nstages:\n  a: { run: \"sleep 1000\" }\n")],
    );
    let mut first = dev(&folder);
    let before: Vec<i32> =
        ["coordinator", "node-1", "node-2"].iter().map(|n| pid_of(&folder, n)).collect();
    // The CLI finds the dev cluster without configuration.
    let submitted = bare(&folder).args(["run", "-d"]).output().expect("the binary starts");
    assert!(submitted.status.success(), "{}", String::from_utf8_lossy(&submitted.stderr));
    wait_for("the stage to run", PATIENCE, || {
        let running = processes_of(&folder);
        let found = running.iter().any(|text| text.contains("sleep 1000"));
        if found { Ok(()) } else { Err(format!("{running:?}")) }
    });

    first.child.kill().expect("it lives");
    first.child.wait().expect("it ends");
    let mut second = dev(&folder);
    assert!(
        second
            .said
            .contains("adopted processes that were still running: coordinator, node-1, node-2"),
        "{}",
        second.said
    );
    let after: Vec<i32> =
        ["coordinator", "node-1", "node-2"].iter().map(|n| pid_of(&folder, n)).collect();
    assert_eq!(before, after);

    kill(Pid::from_raw(before[1]), Signal::SIGKILL).expect("it lives");
    wait_for("node-1 to be started again", PATIENCE, || match pid_of(&folder, "node-1") {
        pid if pid != before[1] => Ok(()),
        pid => Err(format!("still {pid}")),
    });

    kill(Pid::from_raw(second.child.id().cast_signed()), Signal::SIGINT).expect("it lives");
    let ended = second.child.wait().expect("it ends");
    assert!(ended.success(), "{ended}");
    wait_none_left(&folder);
}

#[test]
fn dev_hides_its_keys_from_git_even_if_the_first_start_fails() {
    let dir = tempfile::tempdir().expect("a folder");
    let folder = dir.path().canonicalize().expect("it exists");
    let _sweep = ProcessSweeper::of(&folder);
    let occupied = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = occupied.local_addr().expect("an address").port().to_string();

    let start = bare(&folder)
        .current_dir(&folder)
        .args(["dev", "--dir", "cluster", "--port", &port, "--gateway-port", "0"])
        .output()
        .expect("the binary starts");

    assert!(!start.status.success());
    let rules = std::fs::read_to_string(folder.join("cluster/.gitignore")).expect("written");
    assert_eq!(rules, "*\n");
}

#[test]
fn dev_moves_an_existing_cluster_to_the_requested_port() {
    let dir = tempfile::tempdir().expect("a folder");
    let folder = dir.path().canonicalize().expect("it exists");
    let _sweep = ProcessSweeper::of(&folder);
    let project = folder.join("project");
    write_files(
        &project,
        &[("runyard.yaml", "version: 3\nname: short\nstages:\n  a: { run: echo hello }\n")],
    );

    // Its processes keep running on the old port.
    let mut first = dev(&folder);
    first.child.kill().expect("it lives");
    first.child.wait().expect("it ends");

    let address = free_address();
    let _second = dev_on_port(&folder, address.port());
    TcpStream::connect(address).expect("the coordinator listens on the new port");

    // The CLI and the agents follow it.
    let run = bare(&folder)
        .current_dir(project)
        .args(["run", "--wait", "--timeout", "2m"])
        .output()
        .expect("the binary starts");
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
}

/// Sends a request to the gateway and returns the status line, as an error unless it is 200.
fn asked(gateway: &str) -> Result<String, String> {
    let (address, _) = gateway.trim_start_matches("http://").split_once('/').expect("a path");
    let mut stream = TcpStream::connect(address).map_err(|error| error.to_string())?;
    stream.write_all(b"GET /tiny/ HTTP/1.0\r\n\r\n").map_err(|error| error.to_string())?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).map_err(|error| error.to_string())?;
    if line.contains(" 200 ") { Ok(line) } else { Err(line) }
}

#[test]
fn deployment_serves_again_after_dev_restart() {
    let dir = tempfile::tempdir().expect("a folder");
    let folder = dir.path().canonicalize().expect("is there");
    // A killed `dev` leaves its processes to the next one, which may never come.
    let _sweep = ProcessSweeper::of(&folder);
    write_files(&folder, &[("runyard.yaml", include_str!("../../cli/tests/tiny.yaml"))]);
    let home = UserHome::new(BINARY, &folder, folder.join("cache"));
    let first = home.dev(&[]);
    home.cli(&["run", "--wait"]).exits(0);
    asked(first.told("gateway")).expect("it serves");
    assert!(first.stop().success());
    let second = home.dev(&[]);
    wait_for("the same model to serve", PATIENCE, || asked(second.told("gateway")).map(drop));
    assert!(second.stop().success());
}
