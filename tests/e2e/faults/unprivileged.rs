//! Tests a non-root coordinator and agent: other processes of the same user cannot read the secrets
//! that they handle.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{ProcessSweeper, skip, wait_for, write_files};

use super::{BINARY, OVER};

const NOBODY: u32 = 65_534;

const PIPELINE: &str = "version: 3
name: plain
stages:
  one: { run: 'ulimit -c; echo done', cache: false }
";

/// Returns a command that runs as `nobody`, with only a home directory.
fn by_nobody(home: &Path, program: &str, args: &[&str]) -> Command {
    let id = NOBODY.to_string();
    let mut command = Command::new("setpriv");
    command.args(["--reuid", &id, "--regid", &id, "--clear-groups", "--", program]).args(args);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", home);
    command.env("DOCKER_HOST", format!("unix://{}/no-docker.sock", home.display()));
    command.current_dir(home).stdin(Stdio::null());
    command
}

/// A process that is killed on drop, unless the test has already stopped it gracefully.
struct Daemon(Child);

impl Daemon {
    fn start(mut command: Command, log: &Path) -> Self {
        let log = std::fs::File::create(log).expect("a log");
        Self(command.stdout(Stdio::null()).stderr(log).spawn().expect("it starts"))
    }

    /// Asserts that other processes of the same user cannot trace it or read its memory or
    /// environment: the kernel makes root the owner of those files.
    #[track_caller]
    fn is_private(&self) {
        let proc = Path::new("/proc").join(self.0.id().to_string());
        let owner = |path: &Path| std::fs::metadata(path).expect("it lives").uid();
        assert_eq!((owner(&proc), owner(&proc.join("environ"))), (NOBODY, 0));
        let limits = std::fs::read_to_string(proc.join("limits")).expect("it lives");
        let core = limits.lines().find(|line| line.starts_with("Max core file size"));
        let soft = core.and_then(|line| line.split_whitespace().nth(4));
        assert_eq!(soft, Some("0"), "{limits}");
    }

    fn end(mut self) {
        kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM).expect("it lives");
        assert!(self.0.wait().expect("it ends").success());
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a28_stage_of_unprivileged_agent_cannot_read_agent_or_coordinator_memory() {
    if !nix::unistd::Uid::effective().is_root() {
        return skip("only root can be somebody else");
    }
    let dir = tempfile::Builder::new().prefix("runyard-test-").tempdir().expect("a folder");
    let home = dir.path();
    std::fs::set_permissions(home, std::fs::Permissions::from_mode(0o755)).expect("it is ours");
    chown(home, Some(NOBODY), Some(NOBODY)).expect("root may");
    if !by_nobody(home, BINARY, &["version"]).output().is_ok_and(|said| said.status.success()) {
        return skip("nobody can't run the binary here");
    }
    let _sweep = ProcessSweeper::of(home);
    let path = |name: &str| home.join(name).display().to_string();
    let init = ["server", "init", "--dir", &path("server"), "-o", "json"];
    let made = by_nobody(home, BINARY, &init).output().expect("it runs").stdout;
    let made: serde_json::Value = serde_json::from_slice(&made).expect("a group");
    write_files(home, &[("ca.pem", made["ca_pem"].as_str().expect("a CA"))]);
    let code = home.join("code");
    write_files(&code, &[("runyard.yaml", PIPELINE)]);
    let serve = ["server", "--dir", &path("server"), "--listen", "127.0.0.1:0"];
    let server = Daemon::start(by_nobody(home, BINARY, &serve), &home.join("server.log"));
    let log = |name: &str| std::fs::read_to_string(home.join(name)).unwrap_or_default();
    let address = wait_for("the server", OVER, || {
        let said = std::fs::read(home.join("server/address.json")).unwrap_or_default();
        let said: serde_json::Value =
            serde_json::from_slice(&said).map_err(|_| log("server.log"))?;
        Ok(said["address"].as_str().expect("an address").to_owned())
    });
    let token = log("server/admin.token");
    let cli = |args: &[&str]| {
        let mut command = by_nobody(home, BINARY, args);
        command.env("RUNYARD_ADDRESS", &address).env("RUNYARD_TOKEN", token.trim());
        command.env("RUNYARD_CA", path("ca.pem")).current_dir(&code);
        let said = command.output().expect("it runs");
        String::from_utf8_lossy(&said.stdout).into_owned()
    };
    let made = cli(&["token", "create", "agent", "-o", "json"]);
    let made: serde_json::Value = serde_json::from_str(&made).expect("a token");
    let join = format!("{}@{address}", made["token"].as_str().expect("a token"));
    let offer = ["agent", "--dir", &path("agent"), "--node", "own", "--simulate-gpus", "0"];
    let mut begin = by_nobody(home, BINARY, &offer);
    begin.env("RUNYARD_JOIN", join);
    let agent = Daemon::start(begin, &home.join("agent.log"));
    wait_for("the node", OVER, || {
        let nodes = cli(&["nodes", "ls", "-o", "json"]);
        if nodes.contains("\"ready\"") { Ok(()) } else { Err(log("agent.log")) }
    });
    server.is_private();
    agent.is_private();

    // The agent still works: it can find its own binary and its open files.
    let run = cli(&["run", "-d"]);
    wait_for("the stage's last line", OVER, || {
        let said = cli(&["logs", run.trim(), "--no-follow"]);
        if said.contains("0\ndone") { Ok(()) } else { Err(format!("{said}{}", log("agent.log"))) }
    });
    agent.end();
    server.end();
}
