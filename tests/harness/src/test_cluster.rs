//! A running test cluster with a single coordinator.

use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use nix::pty::{OpenptyResult, openpty};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::builder::chain;
use crate::host_lock::HostShare;
use crate::shared_cluster::SharedProject;
use crate::{BackgroundCommand, CliOutput, ClusterBuilder, StageBarrier, cluster, wait_for};

/// How long nodes may take to reach a state on a busy host.
const NODES_TIMEOUT: Duration = Duration::from_secs(120);
/// The workers' grace period between SIGTERM and SIGKILL at the end of a test.
const GRACE: Duration = Duration::from_secs(1);

/// A cluster of real processes, which stop on drop. If the test panics, the directory is kept.
#[derive(Debug)]
pub struct Cluster {
    dir: Option<TempDir>,
    processes: Processes,
    binary: PathBuf,
    _share: HostShare,
}

#[derive(Debug)]
enum Processes {
    Own(Box<cluster::Cluster>),
    Shared(SharedProject),
}

impl Cluster {
    /// Returns a builder for a cluster that runs `binary`.
    pub fn builder(binary: impl Into<PathBuf>) -> ClusterBuilder {
        ClusterBuilder::new(binary.into())
    }

    /// Returns a new project on a cluster with one agent, which concurrent tests share.
    ///
    /// The test must not stop a process, change or list anything outside its project, use a GPU or
    /// a gateway, depend on free capacity, or leave a stage running.
    pub fn shared(binary: impl Into<PathBuf>) -> Self {
        let (binary, share) = (binary.into(), HostShare::acquire());
        let project = SharedProject::join(&binary);
        let dir = Some(project.create_dir());
        Self { processes: Processes::Shared(project), dir, binary, _share: share }
    }

    pub(crate) fn new(inner: cluster::Cluster, dir: TempDir, binary: PathBuf) -> Self {
        let processes = Processes::Own(Box::new(inner));
        Self { processes, dir: Some(dir), binary, _share: HostShare::acquire() }
    }

    fn inner(&self) -> &cluster::Cluster {
        match &self.processes {
            Processes::Own(processes) => processes,
            Processes::Shared(project) => project.cluster().inner(),
        }
    }

    fn inner_mut(&mut self) -> &mut cluster::Cluster {
        match &mut self.processes {
            Processes::Own(processes) => processes,
            Processes::Shared(_) => panic!("a test that controls processes needs its own cluster"),
        }
    }

    /// Leaves the directory in place on drop.
    pub(crate) fn keep_dir(&mut self) {
        if let Some(dir) = &mut self.dir {
            dir.disable_cleanup(true);
        }
    }

    pub(crate) fn start_all(&mut self) {
        if let Err(error) = self.inner_mut().start() {
            panic!("the cluster does not start: {}", chain(&error));
        }
    }

    /// Creates a directory for the test's own use. It is removed with the cluster.
    pub fn folder(&self, name: &str) -> PathBuf {
        let folder = self.root().join(name);
        fs_err::create_dir_all(&folder).expect("a folder");
        folder
    }

    /// Returns the barrier that this cluster's stages can wait on.
    pub fn hold(&self) -> StageBarrier {
        StageBarrier::below(self.root())
    }

    /// Returns the directory that holds all of the cluster's files.
    pub fn root(&self) -> &Path {
        self.dir.as_ref().expect("it is there until the drop").path()
    }

    /// Returns the coordinator's address as `host:port`.
    pub fn address(&self) -> String {
        self.inner().address()
    }

    /// Returns the gateway's address, if there is a gateway.
    pub fn gateway(&self) -> Option<std::net::SocketAddr> {
        self.inner().gateway()
    }

    /// Returns the coordinator's data directory.
    pub fn coordinator_dir(&self) -> PathBuf {
        self.inner().layout().coordinator_dir()
    }

    /// Returns a node's data directory.
    pub fn agent_dir(&self, node: &str) -> PathBuf {
        self.inner().layout().agent_dir(node)
    }

    /// Returns the PID of a process, if it is running.
    pub fn pid(&mut self, name: &str) -> Option<i32> {
        self.inner_mut().pid(name)
    }

    /// Kills a process with SIGKILL. It stays down until [`Cluster::start`].
    ///
    /// # Panics
    /// Panics if it does not exit.
    pub fn kill(&mut self, name: &str) {
        self.inner_mut().kill(name).unwrap_or_else(|error| panic!("{}", chain(&error)));
    }

    /// Stops a process with SIGTERM. It stays down until [`Cluster::start`].
    ///
    /// # Panics
    /// Panics if it does not exit.
    pub fn terminate(&mut self, name: &str) {
        self.inner_mut().terminate(name).unwrap_or_else(|error| panic!("{}", chain(&error)));
    }

    /// Starts a stopped process and waits until it is serving.
    ///
    /// # Panics
    /// Panics if it does not start, with the end of its log in the message.
    #[track_caller]
    pub fn start(&mut self, name: &str) {
        self.inner_mut().start_process(name).unwrap_or_else(|error| panic!("{}", chain(&error)));
    }

    /// Kills one of a node's shims with SIGKILL and returns its PID, or `None` if no shim is alive.
    pub fn kill_shim(&self, node: &str) -> Option<i32> {
        let shim = self.inner().shim_pids(node).first().copied()?;
        // The shim was alive, holding its lock, a moment ago.
        let _ = kill(Pid::from_raw(shim), Signal::SIGKILL);
        Some(shim)
    }

    /// Kills a node's relays with SIGKILL, and returns their number.
    pub fn kill_relays(&self, node: &str) -> usize {
        let mut relays = crate::processes::of(&self.agent_dir(node));
        relays.retain(|(_, command)| command.contains(" __relay "));
        for (pid, _) in &relays {
            let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
        }
        relays.len()
    }

    /// Kills a node's agent and all its shims, as a crash of its host would.
    pub fn kill_host(&mut self, node: &str) {
        self.kill(node);
        wait_for("the node's shims to exit", NODES_TIMEOUT, || {
            self.kill_shim(node).map_or(Ok(()), |pid| Err(format!("{pid} was alive")))
        });
    }

    /// Returns the number of live shims on a node.
    pub fn shims(&self, node: &str) -> usize {
        self.inner().shim_pids(node).len()
    }

    /// Runs the CLI in `folder` and waits for it to exit.
    pub fn cli(&self, folder: &Path, args: &[&str]) -> CliOutput {
        let output = self.command(folder, args).output().expect("the binary starts");
        CliOutput::new(format!("runyard {}", args.join(" ")), output)
    }

    /// Starts the CLI in `folder` in the background, capturing its output for
    /// [`BackgroundCommand::wait_with_output`].
    pub fn cli_begun(&self, folder: &Path, args: &[&str]) -> BackgroundCommand {
        let mut command = self.command(folder, args);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        BackgroundCommand::new(command.spawn().expect("the binary starts"))
    }

    /// Sets a secret of the test's project.
    pub fn set_secret(&self, name: &str, value: &str) {
        let path = self.folder("secret-values").join(name);
        fs_err::write(&path, value).expect("the directory is writable");
        let mut command = self.command(self.root(), &["secrets", "set", name]);
        command.stdin(fs_err::File::open(path).expect("the file exists").into_file());
        let output = command.output().expect("the binary starts");
        assert!(output.status.success(), "{output:?}");
    }

    /// Runs the CLI in a terminal and types `typed`. The result's `stderr` is the terminal's
    /// output.
    pub fn cli_typed(&self, folder: &Path, args: &[&str], typed: &str) -> CliOutput {
        let OpenptyResult { master, slave } = openpty(None, None).expect("a terminal");
        let mut command = self.command(folder, args);
        command.stdin(slave.try_clone().expect("a descriptor")).stderr(slave);
        let child = command.stdout(Stdio::piped()).spawn().expect("the binary starts");
        // The `Command` also holds the terminal open.
        drop(command);
        let mut terminal = std::fs::File::from(master);
        terminal.write_all(typed.as_bytes()).expect("it is typed");
        let mut stderr = Vec::new();
        // Reading fails once no process has the terminal open.
        let _ = terminal.read_to_end(&mut stderr);
        let output = child.wait_with_output().expect("it ends");
        CliOutput::new(format!("runyard {}", args.join(" ")), Output { stderr, ..output })
    }

    /// Returns the command that [`cli`](Self::cli) would run, for tests that need to customize it.
    pub fn command(&self, folder: &Path, args: &[&str]) -> Command {
        let mut command = crate::cli::isolated_command(&self.binary);
        command.args(args).current_dir(folder).stdin(Stdio::null()).envs(self.inner().client_env());
        // Do not read or write the files of the user running the tests.
        command.env("XDG_CONFIG_HOME", self.root().join("config"));
        command.env("XDG_CACHE_HOME", self.root().join("cache"));
        command.env("XDG_DATA_HOME", self.root().join("user-data"));
        command.env_remove("VIRTUAL_ENV").env_remove("CONDA_PREFIX");
        command.env(crate::CONTAINER_ENGINE, "none");
        if let Processes::Shared(project) = &self.processes {
            command.env("RUNYARD_PROJECT", &project.name);
        }
        command
    }

    /// Waits until exactly `count` nodes have the given liveness.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_nodes(&self, liveness: &str, count: usize) {
        wait_for(&format!("{count} nodes that are {liveness}"), NODES_TIMEOUT, || {
            let said = self.cli(self.root(), &["nodes", "ls", "-o", "json"]);
            if said.code != Some(0) {
                return Err(said.to_string());
            }
            let nodes = said.json();
            let items = nodes["items"].as_array().cloned().unwrap_or_default();
            match items.iter().filter(|node| node["liveness"] == liveness).count() {
                found if found == count => Ok(()),
                found => Err(format!("{found} of {}: {nodes}", items.len())),
            }
        });
    }

    /// Waits until a restarted agent has a session. Its node may have been ready all along.
    ///
    /// # Panics
    /// Panics if the agent does not respond.
    #[track_caller]
    pub fn wait_session(&self, node: &str) {
        wait_for(&format!("{node} to respond"), NODES_TIMEOUT, || {
            let said = self.cli(self.root(), &["cache", "ls", "--node", node]);
            if said.code == Some(0) { Ok(()) } else { Err(said.to_string()) }
        });
    }

    /// Returns a run's full description as JSON. Fails while no coordinator responds.
    pub fn run(&self, name: &str) -> Result<serde_json::Value, String> {
        let said = self.cli(self.root(), &["describe", name, "-o", "json"]);
        if said.code == Some(0) { Ok(said.json()) } else { Err(said.to_string()) }
    }

    /// Waits until a run has finished, and returns it.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_over(&self, name: &str, patience: Duration) -> serde_json::Value {
        let timeout = format!("{}s", crate::scaled_timeout(patience).as_secs().max(1));
        wait_for(&format!("the end of {name}"), patience, || {
            // Cheaper than polling. It fails early if the run or a coordinator is not there yet.
            self.cli(self.root(), &["watch", name, "--wait-for", "ended", "--timeout", &timeout]);
            let run = self.run(name)?;
            match run["state"].as_str() {
                Some("succeeded" | "failed" | "error" | "cancelled") => Ok(run),
                _ => Err(run.to_string()),
            }
        })
    }

    /// Stops all processes gracefully, as `dev` does.
    ///
    /// # Panics
    /// Panics if a process cannot be stopped.
    pub fn stop(&mut self) {
        self.inner_mut().stop(GRACE).unwrap_or_else(|error| panic!("{}", chain(&error)));
    }

    /// Keeps a shared coordinator from calling the port of a mock forge, which another test may get next.
    fn disconnect_repositories(&self) {
        let listed = self.cli(self.root(), &["repos", "ls", "-o", "json"]).exits(0).json();
        for repository in listed["items"].as_array().expect("a list") {
            self.cli(self.root(), &["repos", "rm", repository["name"].as_str().expect("a name")])
                .exits(0);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if matches!(self.processes, Processes::Shared(_)) && !std::thread::panicking() {
            self.disconnect_repositories();
        }
        if let Processes::Own(processes) = &mut self.processes
            && let Err(error) = processes.stop(GRACE)
        {
            eprintln!("warning: {}", chain(&error));
        }
        if std::thread::panicking()
            && let Some(dir) = self.dir.take()
        {
            eprintln!(
                "the cluster's directory, with the logs of its processes: {}",
                dir.keep().display()
            );
        }
    }
}
