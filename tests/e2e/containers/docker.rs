//! Tests stages under Docker on a node without Podman, using a private Docker daemon.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{ProcessSweeper, scaled_timeout, skip, with_network};

use super::images::Registry;
use super::podman::found;
use super::*;

/// The variable that locates Docker's binaries. `.ci/run` unpacks them instead of installing them,
/// which would start the daemon.
const UNPACKED: &str = "RUNYARD_TEST_DOCKER";

/// A Docker daemon and its containerd, which stop when the test ends.
pub(crate) struct Docker {
    dir: PathBuf,
    pub(crate) path: String,
    containerd: Option<Child>,
    daemon: Option<Child>,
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
        let dir = dir.join("docker");
        let at = dir.display();
        let settings = format!(
            "version = 2\nroot = '{at}/root'\nstate = '{at}/state'\n\
             disabled_plugins = ['io.containerd.grpc.v1.cri', 'io.containerd.internal.v1.opt']\n\
             [grpc]\naddress = '{at}/c.sock'\n"
        );
        write_files(&dir, &[("containerd.toml", &settings), ("daemon.json", "{}")]);

        let mut docker = Self { dir, path, containerd: None, daemon: None };
        docker.start_containerd();
        docker.start_daemon(&[]);
        Some(docker)
    }

    fn option(&self, name: &str, file: &str) -> String {
        format!("--{name}={}", self.dir.join(file).display())
    }

    fn spawn(&self, program: &str, args: &[String]) -> Child {
        let log = std::fs::File::options().create(true).append(true).open(self.dir.join("log"));
        let mut command = Command::new(program);
        command.args(args).env("PATH", &self.path).stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(log.expect("a log")).spawn().expect("it starts")
    }

    fn start_containerd(&mut self) {
        self.containerd =
            Some(self.spawn("containerd", &[self.option("config", "containerd.toml")]));
        wait_for("containerd", OVER, || {
            UnixStream::connect(self.dir.join("c.sock"))
                .map(drop)
                .map_err(|error| error.to_string())
        });
    }

    fn start_daemon(&mut self, flags: &[&str]) {
        // Leave the host's network configuration untouched.
        let flags = ["--iptables=false", "--ip-forward=false", "--bridge=none"].iter().chain(flags);
        let mut args: Vec<String> = flags.map(ToString::to_string).collect();
        args.push(format!("--host={}", self.host()));
        args.extend([self.option("data-root", "data"), self.option("exec-root", "exec")]);
        args.extend([self.option("pidfile", "pid"), self.option("containerd", "c.sock")]);
        args.push(self.option("config-file", "daemon.json"));
        args.extend(found("catatonit").map(|init| format!("--init-path={}", init.display())));
        self.daemon = Some(self.spawn("dockerd", &args));
        wait_for("docker's daemon", OVER, || {
            let asked = self.command().args(["version"]).output().expect("it runs");
            let log = || fs_err::read_to_string(self.dir.join("log")).unwrap_or_default();
            if asked.status.success() { Ok(()) } else { Err(log()) }
        });
    }

    /// Waits until the daemon hears from a restarted containerd. It never notices an exit before then.
    fn wait_for_exit_events(&self) {
        let probe = "timeout 5 docker exec $(docker ps --quiet --last 1) /bin/sh -c :";
        wait_for("the end of a process in a container", OVER, || {
            let mut command = Command::new("/bin/sh");
            command.args(["-c", probe]).env("PATH", &self.path).env("DOCKER_HOST", self.host());
            let output = command.output().expect("it runs");
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        });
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
        stop(&mut self.daemon);
        stop(&mut self.containerd);
        // If it has hung or crashed, kill the processes that it started.
        drop(ProcessSweeper::of(&self.dir));
    }
}

/// Sends a daemon SIGTERM and waits for its exit. Kills it if it hangs.
fn stop(daemon: &mut Option<Child>) {
    let Some(mut daemon) = daemon.take() else { return };
    let _ = kill(Pid::from_raw(daemon.id().cast_signed()), Signal::SIGTERM);
    let give_up = Instant::now() + scaled_timeout(OVER);
    while matches!(daemon.try_wait(), Ok(None)) && Instant::now() < give_up {
        std::thread::sleep(Duration::from_millis(50));
    }
    let _ = daemon.kill();
    let _ = daemon.wait();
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

    // containerd can lose an OOM event that comes right after a container's start, or right before
    // its exit (containerd/containerd#8180 and #12714), and Docker then knows nothing of it.
    let stages = "  works: { run: 'mkdir out; cat /which > out/which; echo up', image: IMAGE, outputs: { out: out } }
  eats: { run: 'sleep 2; tail /dev/zero; sleep 2; exit 3', image: IMAGE, resources: { memory: 64MB } }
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

/// Like Lightning, it exits with status 0 on SIGTERM. It ends once it is released.
const TRAINING: &str = r#"
    image: "PUSHED"
    resources: { cpu: 0.1 }
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    run: |
      trap 'exit 0' TERM; echo "training in $RUNYARD_ATTEMPT"
      while [ ! -e hold/go ]; do sleep 0.1; done
"#;

/// Runs `body` with a cluster of `nodes` that uses Docker, and the keys of a stage that trains.
fn with_docker(nodes: u32, body: impl FnOnce(&mut Docker, &mut Cluster, &str) + Send) {
    with_network(|_| {
        let Some(podman) = Podman::here() else { return };
        let Some(registry) = Registry::start(&podman) else { return };
        let Some(mut docker) = Docker::start(podman.dir()) else { return };
        let image = registry.push(&podman, "busy:v1", "by docker");
        let builder = podman.builder(nodes).env("PATH", &docker.path);
        let mut cluster = builder.env("DOCKER_HOST", docker.host()).start();
        body(&mut docker, &mut cluster, &TRAINING.replace("PUSHED", &image));
    });
}

#[track_caller]
fn wait_training(cluster: &Cluster, run: &str, stage: &str, attempt: u32) {
    wait_said(cluster, &format!("{run}/{stage}"), &format!("training in {run}/{stage}.{attempt}"));
}

/// Returns the reason of each attempt, which is empty for a success.
fn reasons<'r>(run: &'r Value, stage: &str) -> Vec<&'r str> {
    let attempts = task(run, stage)["attempts"].as_array().expect("attempts");
    attempts.iter().map(|attempt| attempt["reason"].as_str().unwrap_or_default()).collect()
}

#[test]
fn restart_of_docker_interrupts_a_training_until_its_retries_are_used() {
    with_docker(1, |docker, cluster, training| {
        let stages = format!("  train:{training}  once:\n    retry: 0{training}");
        let name = submit(cluster, "restart", &stages);
        wait_training(cluster, &name, "train", 1);
        wait_training(cluster, &name, "once", 1);
        stop(&mut docker.daemon);
        docker.start_daemon(&[]);
        wait_training(cluster, &name, "train", 2);
        cluster.hold().release();

        let run = cluster.wait_over(&name, OVER);
        assert_eq!(task(&run, "train")["state"], "succeeded", "{run}");
        assert_eq!(task(&run, "once")["state"], "error", "{run}");
        assert!(reasons(&run, "train")[0].contains("Docker"), "{run}");

        let again = cluster.wait_over(&submit(cluster, "restart", &stages), OVER);
        assert_ne!(task(&again, "once")["cached"], true, "{again}");
    });
}

#[test]
#[ignore = "long: restarts Docker and containerd in several ways"]
fn gang_runs_again_only_if_docker_or_containerd_has_interrupted_it() {
    with_docker(2, |docker, cluster, training| {
        let name = submit(cluster, "restart", &format!("  train:\n    nodes: 2{training}"));
        let wait_both = |docker: &Docker, attempt| {
            wait_training(cluster, &name, "train", attempt);
            wait_for("both containers", OVER, || {
                let running = docker.command().args(["ps", "--quiet"]).output().expect("it runs");
                let running = String::from_utf8_lossy(&running.stdout).into_owned();
                if running.lines().count() == 2 { Ok(()) } else { Err(running) }
            });
        };

        // Without containerd, the daemon can only kill its containers.
        wait_both(docker, 1);
        stop(&mut docker.containerd);
        stop(&mut docker.daemon);
        docker.start_containerd();
        docker.start_daemon(&["--live-restore"]);

        // The containers survive this, but their clients do not.
        wait_both(docker, 2);
        stop(&mut docker.daemon);
        docker.start_daemon(&["--live-restore"]);

        // The containers and their clients survive this.
        wait_both(docker, 3);
        stop(&mut docker.containerd);
        docker.start_containerd();
        docker.wait_for_exit_events();
        cluster.hold().release();

        let run = cluster.wait_over(&name, OVER);
        assert_eq!(run["state"], "succeeded", "{run}");
        let interrupted = reasons(&run, "train").into_iter().map(|it| it.contains("Docker"));
        assert_eq!(interrupted.collect::<Vec<_>>(), [true, true, false], "{run}");
        assert_eq!(docker.containers(), "", "they are removed");
    });
}

#[test]
#[ignore = "long: restarts Docker while the agent is down"]
fn stage_that_finished_before_a_restart_of_docker_does_not_run_again() {
    with_docker(1, |docker, cluster, training| {
        let endless = training.replace("hold/go", "hold/never");
        let stages = format!("  ends:{training}  endless:\n    retry: 0{endless}");
        let name = submit(cluster, "restart", &stages);
        wait_training(cluster, &name, "ends", 1);
        wait_training(cluster, &name, "endless", 1);

        cluster.kill("node-1");
        cluster.hold().release();
        wait_for("the end of one stage", OVER, || match cluster.shims("node-1") {
            1 => Ok(()),
            shims => Err(format!("{shims} shims")),
        });
        stop(&mut docker.daemon);
        docker.start_daemon(&[]);
        cluster.start("node-1");

        let run = cluster.wait_over(&name, OVER);
        assert_eq!(reasons(&run, "ends"), [""], "{run}");
        assert_eq!(task(&run, "endless")["state"], "error", "{run}");
    });
}
