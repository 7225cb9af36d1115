//! Tests stages under Docker on a node without Podman, using a private Docker daemon.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{ProcessSweeper, scaled_timeout, skip};

use super::images::Registry;
use super::podman::found;
use super::*;

/// The variable that locates Docker's binaries. `.ci/run` unpacks them instead of installing them,
/// which would start the daemon.
const UNPACKED: &str = "RUNYARD_TEST_DOCKER";

/// A Docker daemon that stops when the test ends.
pub(crate) struct Docker {
    dir: PathBuf,
    pub(crate) path: String,
    daemon: Child,
}

impl Docker {
    /// Starts the daemon. Reports a skip and returns `None` if Docker is not available.
    pub(crate) fn start(dir: &Path) -> Option<Self> {
        let path = path_without_podman(&dir.join("bin"));
        let runs = |program: &str| {
            let asked = Command::new(dir.join("bin").join(program)).arg("--version").output();
            asked.is_ok_and(|said| said.status.success())
        };
        if !["dockerd", "containerd", "docker"].into_iter().all(runs) {
            skip("no docker with its daemon");
            return None;
        }
        let own = dir.join("docker");
        fs_err::create_dir(&own).expect("made");
        let option = |name: &str, file: &str| format!("--{name}={}", own.join(file).display());
        let mut daemon = Command::new(dir.join("bin/dockerd"));
        // Leave the host's network configuration untouched.
        daemon.args(["--iptables=false", "--ip-forward=false", "--bridge=none"]);
        daemon.arg(format!("--host=unix://{}", own.join("sock").display()));
        daemon.arg(option("data-root", "data")).arg(option("exec-root", "exec"));
        daemon.arg(option("pidfile", "pid"));
        if let Some(init) = found("catatonit") {
            daemon.arg(format!("--init-path={}", init.display()));
        }
        let log = fs_err::File::create(own.join("log")).expect("a log").into_parts().0;
        daemon.env("PATH", &path).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let docker = Self { dir: own, path, daemon: daemon.spawn().expect("it starts") };
        wait_for("docker's daemon", OVER, || {
            let asked = docker.command().args(["version"]).output().expect("it runs");
            let log = || fs_err::read_to_string(docker.dir.join("log")).unwrap_or_default();
            if asked.status.success() { Ok(()) } else { Err(log()) }
        });
        Some(docker)
    }

    pub(crate) fn host(&self) -> String {
        format!("unix://{}", self.dir.join("sock").display())
    }

    fn command(&self) -> Command {
        let mut command = Command::new("docker");
        command.env("PATH", &self.path).env("DOCKER_HOST", self.host());
        command
    }

    fn containers(&self) -> String {
        let said = self.command().args(["ps", "--all", "--quiet"]).output().expect("it runs");
        String::from_utf8_lossy(&said.stdout).into_owned()
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        // Stop the daemon gracefully, because it has mounted its containers' file systems.
        let _ = kill(Pid::from_raw(self.daemon.id().cast_signed()), Signal::SIGTERM);
        let give_up = Instant::now() + scaled_timeout(OVER);
        while matches!(self.daemon.try_wait(), Ok(None)) && Instant::now() < give_up {
            std::thread::sleep(Duration::from_millis(50));
        }
        // If it hangs or has crashed, kill it and the daemons that it started.
        drop(ProcessSweeper::of(&self.dir));
        let _ = self.daemon.wait();
    }
}

/// Fills `folder` with symlinks to every binary except `podman`, and returns it as a `PATH`.
fn path_without_podman(folder: &Path) -> String {
    fs_err::create_dir(folder).expect("made");
    let unpacked = std::env::var_os(UNPACKED).map(PathBuf::from).into_iter();
    let unpacked = unpacked.flat_map(|usr| [usr.join("bin"), usr.join("sbin")]);
    let path = std::env::var_os("PATH").expect("a PATH");
    let mut programs = BTreeMap::new();
    for entry in unpacked.chain(std::env::split_paths(&path)).flat_map(std::fs::read_dir).flatten()
    {
        let entry = entry.expect("an entry");
        programs.entry(entry.file_name()).or_insert_with(|| entry.path());
    }
    for (name, program) in programs.into_iter().filter(|(name, _)| name != "podman") {
        symlink(program, folder.join(name)).expect("linked");
    }
    folder.display().to_string()
}

#[test]
fn stage_runs_under_docker_and_reports_out_of_memory() {
    let Some(podman) = Podman::here() else { return };
    let Some(registry) = Registry::start(&podman) else { return };
    let Some(docker) = Docker::start(podman.dir()) else { return };
    let image = registry.push(&podman, "busy:v1", "by docker");
    let cluster =
        podman.builder(1).env("PATH", &docker.path).env("DOCKER_HOST", docker.host()).start();
    let node = cluster.cli(cluster.root(), &["nodes", "ls", "-o", "json"]).exits(0).stdout;
    assert!(node.contains("docker ") && !node.contains("podman "), "{node}");

    let stages = "  works: { run: 'mkdir out; cat /which > out/which; echo up', image: IMAGE, outputs: { out: out } }
  eats: { run: 'echo eats; tail /dev/zero; exit 3', image: IMAGE, resources: { memory: 64MB } }
";
    let name = submit(&cluster, "docked", &stages.replace("IMAGE", &format!("\"{image}\"")));
    let run = cluster.wait_over(&name, OVER);
    let (works, eats) = (task(&run, "works"), task(&run, "eats"));
    assert_eq!(works["state"], "succeeded", "{run}");
    wait_said(&cluster, &format!("{name}/works"), "up");
    let reason = eats["attempts"][0]["reason"].as_str().expect("a reason");
    assert!(reason.starts_with("out of memory: used all the 61.0 MiB"), "{reason}");
    // The Docker client's memory use is not reported as the stage's.
    assert_eq!(eats["attempts"][0]["workers"][0]["memory_peak_bytes"], 0, "{eats}");
    assert_eq!(docker.containers(), "", "they are removed");
}
