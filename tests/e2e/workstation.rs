//! Tests `dev --workstation` with the fake driver.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getsid};
use runyard_fake_driver::{DriverScenario, FakeGpu, SCENE_VARIABLE, library};
use runyard_harness::{CliOutput, ProcessSweeper, UserHome, wait_for, wait_none_left, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const TIMEOUT: Duration = Duration::from_secs(60);
const PROCESSES: [&str; 3] = ["supervisor", "coordinator", "workstation"];

struct WorkstationUser {
    _sweeper: ProcessSweeper,
    home: tempfile::TempDir,
}

impl WorkstationUser {
    fn new() -> Self {
        let home = tempfile::tempdir().expect("a directory");
        DriverScenario::of([0, 1].map(FakeGpu::new)).write(&home.path().join("scene.json"));
        write_files(home.path(), &[("code/train.sh", "echo started; exec sleep 600")]);
        Self { _sweeper: ProcessSweeper::of(home.path()), home }
    }

    fn command(&self, line: &str) -> Command {
        let home = self.home.path();
        let mut command = UserHome::new(BINARY, home, home.join("cache")).command();
        command.args(line.split(' ')).current_dir(home.join("code"));
        command.env("HOME", home).env_remove("XDG_DATA_HOME");
        command.env_remove("VIRTUAL_ENV").env_remove("CONDA_PREFIX");
        command.env("RUNYARD_NVML_LIB", library()).env("RUNYARD_CUDA_LIB", library());
        command.env(SCENE_VARIABLE, home.join("scene.json"));
        command
    }

    fn cli(&self, line: &str) -> CliOutput {
        CliOutput::new(line.into(), self.command(line).output().expect("the binary starts"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(".local/share/runyard/workstation").join(name)
    }

    fn identity(&self, name: &str) -> Value {
        let text = fs_err::read(self.path(&format!("pids/{name}.json"))).expect("a PID file");
        serde_json::from_slice(&text).expect("JSON")
    }

    fn pids(&self) -> [Pid; 3] {
        let pid = |name| serde_json::from_value(self.identity(name)["pid"].take()).expect("a PID");
        PROCESSES.map(|name| Pid::from_raw(pid(name)))
    }

    /// Makes the installed binary differ from the one under test.
    fn pretend_installed(&self, version: &str) {
        fs_err::write(self.path("version"), version).expect("written");
        let copy = std::fs::File::open(self.path("runyard")).expect("the copy");
        copy.set_modified(SystemTime::UNIX_EPOCH).expect("changed");
    }
}

#[track_caller]
fn assert_says(output: &CliOutput, text: &str) {
    assert!(output.stderr.contains(text), "no `{text}` from {output}");
}

#[test]
fn workstation_has_the_hosts_gpus_and_its_stage_survives_an_upgrade() {
    let user = WorkstationUser::new();
    assert_says(&user.cli("run -- true").exits(3), "`runyard dev --workstation`");
    for flags in ["--stop", "--stop --gpus 1", "--workstation --gpus 1", "--use-gpus 0"] {
        user.cli(&format!("dev {flags}")).exits(3);
    }

    let start = || user.cli("dev --workstation -o json").exits(0);
    let (first, second) = std::thread::scope(|scope| {
        let other = scope.spawn(start);
        (start(), other.join().expect("it starts"))
    });
    assert_ne!(first.stderr.contains("starting"), second.stderr.contains("starting"));
    let pids = user.pids();
    assert!(pids.iter().all(|pid| getsid(Some(*pid)) == Ok(pids[0])), "it has its own session");
    let nodes = user.cli("nodes ls -o json").exits(0).json();
    assert_eq!(nodes["items"][0]["devices"][0]["uuid"], FakeGpu::new(0).uuid);
    assert_says(&user.cli("run -- echo torch").exits(0), "gets no GPU");

    let submitted =
        user.cli("run --project lab --gpu 1 --wait-for running -- sh train.sh").exits(0);
    let (run, page) = (submitted.stdout.trim(), first.json()["page"].take());
    assert_says(&submitted, &format!("{}?project=lab#/runs/{run}", page.as_str().expect("a URL")));
    let in_stage = |command: &str| {
        wait_for("a command in the stage", TIMEOUT, || {
            let output = user.cli(&format!("exec --project lab {run} -- {command}"));
            if output.code == Some(0) { Ok(()) } else { Err(output.to_string()) }
        });
    };
    in_stage("touch first-attempt");

    user.pretend_installed("0.100.0");
    assert_says(&start(), "stays at runyard 0.100.0");
    assert_eq!(user.pids(), pids);
    user.pretend_installed("0.3.0");
    assert_says(&user.cli("dev --workstation --status").exits(0), "upgrades it");
    assert_eq!(start().json()["page"], page);
    assert!(user.pids().iter().all(|pid| !pids.contains(pid)));
    in_stage("test -e first-attempt");

    // Later starts remember the selection.
    user.cli("dev --workstation --use-gpus 0,7 --gpu-busy-process 1GiB").exits(0);
    let listed = user.cli("dev --workstation").exits(0).stdout;
    for text in ["1: NVIDIA H100 80GB HBM3, not offered: left out by", "an unknown GPU: 7"] {
        assert!(listed.contains(text), "{listed}");
    }

    assert_says(&user.cli("dev --workstation --stop").exits(6), &format!("lab/{run}"));
    assert_says(&user.cli("dev --workstation --stop --yes").exits(0), &format!("{run}: cancelled"));
    wait_none_left(user.home.path());
}

#[test]
#[ignore = "long: starts a workstation twice"]
fn run_offers_a_workstation_that_recovers_from_a_crash_and_a_reboot() {
    let user = WorkstationUser::new();
    let run_on_terminal = |answer: &[u8]| {
        let terminal = nix::pty::openpty(None, None).expect("a terminal");
        // The workstation must not inherit the terminal, and only duplicates close on exec.
        let [master, slave] =
            [terminal.master, terminal.slave].map(|fd| fd.try_clone().expect("dup"));
        let mut command = user.command("run -- true");
        command.stdin(slave.try_clone().expect("dup")).stderr(slave).stdout(Stdio::null());
        let mut child = command.spawn().expect("the binary starts");
        drop(command);
        let mut screen = std::fs::File::from(master);
        screen.write_all(answer).expect("typed");
        std::thread::spawn(move || screen.read_to_end(&mut Vec::new()));
        child.wait().expect("it ends").code()
    };
    assert_eq!(run_on_terminal(b"n\n"), Some(3));
    assert!(!user.path("").exists());
    assert_eq!(run_on_terminal(b"y\n"), Some(0));

    let status = user.cli("dev --workstation --status -o json").exits(0).json();
    kill(user.pids()[1], Signal::SIGKILL).expect("the coordinator runs");
    user.cli("run -- true").exits(0);

    // After a reboot, other programs may have the PIDs and the ports.
    for pid in user.pids() {
        kill(pid, Signal::SIGKILL).expect("it runs");
    }
    wait_none_left(user.home.path());
    let mut bystander = Command::new("sleep").arg("600").spawn().expect("sleep");
    for name in PROCESSES {
        let mut identity = user.identity(name);
        identity["pid"] = bystander.id().into();
        fs_err::write(user.path(&format!("pids/{name}.json")), identity.to_string())
            .expect("written");
    }
    for line in ["ps", "dev --workstation --status"] {
        let output = user.cli(line);
        assert_says(&output, "`runyard dev --workstation`");
        assert!(output.code != Some(0) && !output.stderr.contains("retrying"), "{output}");
    }
    let _taken = ["address", "gateway"]
        .map(|key| TcpListener::bind(status[key].as_str().expect("an address")).expect("free"));

    assert_eq!(run_on_terminal(b"y\n"), Some(0));
    user.cli("dev --workstation --stop").exits(0);
    assert_eq!(bystander.try_wait().expect("a status"), None);
    bystander.kill().expect("it runs");
    bystander.wait().expect("it ends");
}

#[test]
fn hugging_face_login_reaches_only_the_runs_that_the_owner_starts() {
    let user = WorkstationUser::new();
    // A stage may have a `/tmp` of its own.
    let cache = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    write_files(cache.path(), &[("huggingface/token", "hf_made_up")]);
    let script = r#"echo "login=$(cat "$HF_TOKEN_PATH" 2>/dev/null) cache=$HF_HOME""#;
    let file = "version: 3\nname: p\nstages: { a: { run: sh show.sh } }\n";
    write_files(user.home.path(), &[("code/show.sh", script), ("code/runyard.yaml", file)]);

    let mut start = user.command("dev --workstation");
    start.env("XDG_CACHE_HOME", cache.path()).env_remove("HF_TOKEN_PATH").env_remove("HF_HOME");
    CliOutput::new("dev".into(), start.output().expect("the binary starts")).exits(0);
    user.cli("user set bob --role submitter --project default").exits(0);
    let created = user.cli("token create user bob --role submitter -o json").exits(0).json();

    for line in ["run -- sh show.sh", "run"] {
        let own = user.cli(line).exits(0).to_string();
        assert!(own.contains("login=hf_made_up cache=") && own.contains("/frameworks/"), "{own}");

        let mut as_bob = user.command(line);
        as_bob.env("RUNYARD_TOKEN", created["token"].as_str().expect("a token"));
        let output = CliOutput::new(line.into(), as_bob.output().expect("the binary starts"));
        let other = output.exits(0).to_string();
        assert!(other.contains("login= cache="), "{other}");
    }
    user.cli("dev --workstation --stop --yes").exits(0);
}
