//! A real cluster for benchmarks: a coordinator and agents, each a process of the measured binary.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use runyard_transport::token::UserToken;
use runyard_transport::{TrustAnchor, certificate_from_pem};
use serde_json::Value;

use crate::BenchError;
use crate::args::Args;
use crate::client::BenchClient;
use crate::mlflow_client::MlflowClient;
use crate::processes;

/// Timeout for a process to become ready.
const READY: Duration = Duration::from_secs(30);

/// A running cluster. Dropping it kills its processes and everything they started.
#[derive(Debug)]
pub(crate) struct BenchCluster {
    /// Removed last; `None` with `--keep`.
    dir: Option<tempfile::TempDir>,
    root: PathBuf,
    runyard: PathBuf,
    pub(crate) server: Child,
    pub(crate) agents: Vec<Child>,
    pub(crate) address: String,
    token: String,
}

impl BenchCluster {
    /// Starts a cluster with `agents` nodes of `cpus` CPUs each. `log` is the log filter for its
    /// processes.
    pub(crate) async fn start(
        args: &Args,
        agents: usize,
        cpus: usize,
        log: &str,
    ) -> Result<Self, BenchError> {
        Self::start_with(args, agents, (cpus, 0), log).await
    }

    /// Starts a cluster whose nodes each have the CPUs and simulated GPUs in `offer`.
    pub(crate) async fn start_with(
        args: &Args,
        agents: usize,
        offer: (usize, usize),
        log: &str,
    ) -> Result<Self, BenchError> {
        let runyard = program(args)?;
        let dir = folder(args)?;
        let root = dir.path().to_path_buf();
        let (dir, kept) = if args.keep { (None, Some(dir.keep())) } else { (Some(dir), None) };
        if let Some(kept) = kept {
            println!("   kept: {}", kept.display());
        }
        init(&runyard, &root)?;
        let (server, address) = serve(&runyard, &root, log)?;
        let token = std::fs::read_to_string(root.join("server/admin.token"))?.trim().to_owned();
        let mut cluster = Self { dir, root, runyard, server, agents: Vec::new(), address, token };
        for n in 0..agents {
            let child = cluster.agent(&format!("node-{n}"), offer, None, &[], log)?;
            cluster.agents.push(child);
        }
        cluster.wait_for_nodes(agents).await?;
        Ok(cluster)
    }

    /// Adds a node that runs a gateway, with room for replicas that are still draining.
    pub(crate) async fn add_gateway(
        &mut self,
        address: SocketAddr,
        gpus: usize,
    ) -> Result<(), BenchError> {
        self.add_node("gateway", gpus, &["--gateway", &address.to_string()]).await
    }

    /// Adds a node with 32 CPUs and further flags of its agent.
    pub(crate) async fn add_node(
        &mut self,
        name: &str,
        gpus: usize,
        flags: &[&str],
    ) -> Result<(), BenchError> {
        let child = self.agent(name, (32, gpus), None, flags, "warn")?;
        self.agents.push(child);
        self.wait_for_nodes(self.agents.len()).await
    }

    /// Adds a node with one CPU and one simulated GPU that reaches the coordinator through `link`.
    pub(crate) async fn add_gpu_node(&mut self, link: SocketAddr) -> Result<(), BenchError> {
        let child = self.agent("gpu", (1, 1), Some(link), &[], "warn")?;
        self.agents.push(child);
        self.wait_for_nodes(self.agents.len()).await
    }

    /// Returns the state directory of the gateway that `add_gateway` has started.
    pub(crate) fn gateway_dir(&self) -> PathBuf {
        self.root.join("gateway/gateway")
    }

    pub(crate) fn server_dir(&self) -> PathBuf {
        self.root.join("server")
    }

    pub(crate) fn kill_server(&mut self) -> std::io::Result<()> {
        self.server.kill()?;
        self.server.wait().map(drop)
    }

    /// Starts the killed coordinator at its former address, and returns its process ID at once.
    pub(crate) fn spawn_server(&mut self) -> Result<u32, BenchError> {
        let mut command = Command::new(&self.runyard);
        command.args(["server", "--listen", &self.address, "--dir"]).arg(self.server_dir());
        self.server = daemon(command, &self.root.join("server.log"), "warn")?;
        Ok(self.server.id())
    }

    /// Connects a client.
    pub(crate) async fn client(&self) -> Result<BenchClient, BenchError> {
        let ca = certificate_from_pem(&std::fs::read_to_string(self.root.join("ca.pem"))?)?;
        let token: UserToken =
            self.token.parse().map_err(|_| "the admin's token cannot be read")?;
        BenchClient::connect(std::slice::from_ref(&self.address), TrustAnchor::Ca(ca), &token).await
    }

    /// Returns a client of the MLflow protocol, as the admin.
    pub(crate) fn mlflow_client(&self) -> Result<MlflowClient, BenchError> {
        let ca_pem = std::fs::read(self.root.join("ca.pem"))?;
        MlflowClient::of_coordinator(&self.address, &ca_pem, &self.token)
    }

    /// Returns a CLI command that runs in `dir` as the admin, with a cache of this cluster's own.
    pub(crate) fn cli(&self, dir: &Path) -> Command {
        let mut command = Command::new(&self.runyard);
        command
            .current_dir(dir)
            .env("RUNYARD_ADDRESS", &self.address)
            .env("RUNYARD_CA", self.root.join("ca.pem"))
            .env("RUNYARD_TOKEN", &self.token)
            .env("XDG_CACHE_HOME", self.root.join("cache"));
        command
    }

    /// Returns the directory of agent `n`.
    pub(crate) fn agent_dir(&self, n: usize) -> PathBuf {
        self.root.join(format!("node-{n}"))
    }

    /// Returns the log of the process `name`, such as `server` or `node-0`.
    pub(crate) fn log(&self, name: &str) -> Result<String, BenchError> {
        Ok(std::fs::read_to_string(self.root.join(format!("{name}.log")))?)
    }

    /// Returns the directory for the payloads' marker files.
    pub(crate) fn marks(&self) -> Result<PathBuf, BenchError> {
        let marks = self.root.join("marks");
        std::fs::create_dir_all(&marks)?;
        Ok(marks)
    }

    fn agent(
        &self,
        name: &str,
        (cpus, gpus): (usize, usize),
        link: Option<SocketAddr>,
        flags: &[&str],
        log: &str,
    ) -> Result<Child, BenchError> {
        let said = Command::new(&self.runyard)
            .args(["token", "create", "agent", name, "-o", "json"])
            .env("RUNYARD_ADDRESS", &self.address)
            .env("RUNYARD_CA", self.root.join("ca.pem"))
            .env("RUNYARD_TOKEN", &self.token)
            .output()?;
        let created: Value = answer("token create", &said)?;
        let token = created["token"].as_str().ok_or("`token create` said no token")?;
        let (mut command, coordinator) = match link {
            Some(link) => (self.command_without_server_dir()?, link.to_string()),
            None => (Command::new(&self.runyard), self.address.clone()),
        };
        command
            .arg("agent")
            .arg("--dir")
            .arg(self.root.join(name))
            .args(["--node", name, "--cpus", &cpus.to_string()])
            .args(["--simulate-gpus", &gpus.to_string()])
            .args(flags)
            .env("RUNYARD_JOIN", format!("{token}@{coordinator}"));
        if !flags.contains(&"--advertise") {
            command.args(["--advertise", "127.0.0.1"]);
        }
        daemon(command, &self.root.join(format!("{name}.log")), log)
    }

    /// Returns a `runyard` command that cannot see the coordinator's files, as on another host. It would
    /// otherwise read and write the packs itself.
    fn command_without_server_dir(&self) -> Result<Command, BenchError> {
        if !Command::new("unshare").args(["--mount", "true"]).status()?.success() {
            return Err("cannot create a mount namespace; run this benchmark as root".into());
        }
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", r#"mount -t tmpfs none "$0" && exec "$@""#]);
        command.arg(self.server_dir()).arg(&self.runyard);
        Ok(command)
    }

    async fn wait_for_nodes(&self, count: usize) -> Result<(), BenchError> {
        let client = self.client().await?;
        let give_up = Instant::now() + READY;
        loop {
            let ready = client.ready_nodes().await?;
            if ready >= count {
                return Ok(());
            }
            if Instant::now() > give_up {
                return Err(format!("{ready} of {count} nodes are ready after {READY:?}").into());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for BenchCluster {
    fn drop(&mut self) {
        for child in self.agents.iter_mut().chain([&mut self.server]) {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
        // Workers outlive their agents by design. Find them by a path unique to this cluster.
        let mut left = processes::shims(&self.root);
        left.extend(processes::with_argument(&self.root.display().to_string()));
        for pid in left.into_iter().filter(|pid| *pid != std::process::id()) {
            if let Ok(pid) = i32::try_from(pid) {
                let _ = nix::sys::signal::kill(
                    nix::unistd::Pid::from_raw(pid),
                    nix::sys::signal::Signal::SIGKILL,
                );
            }
        }
        drop(self.dir.take());
    }
}

/// Returns the canonical path of the binary to measure.
pub(crate) fn program(args: &Args) -> Result<PathBuf, BenchError> {
    args.runyard.canonicalize().map_err(|error| {
        let path = args.runyard.display();
        format!("{path}: {error}; build it with `cargo build --release -p runyard`, or name one with --runyard").into()
    })
}

/// Returns the arguments that measure the binary of `--earlier`, on the same disk.
pub(crate) fn earlier_args(args: &Args) -> Result<Option<Args>, BenchError> {
    let Some(runyard) = args.earlier.clone() else { return Ok(None) };
    Ok(Some(Args { runyard, dir: Some(base_folder(args)?), ..args.clone() }))
}

/// Creates a temporary directory on the measured disk.
///
/// The default is not under `/tmp`, because a stage has a private `/tmp` and would not see its
/// marker file there.
pub(crate) fn folder(args: &Args) -> Result<tempfile::TempDir, BenchError> {
    let base = base_folder(args)?.canonicalize()?;
    Ok(tempfile::Builder::new().prefix("runyard-bench-").tempdir_in(base)?)
}

fn base_folder(args: &Args) -> Result<PathBuf, BenchError> {
    match &args.dir {
        Some(dir) => Ok(dir.clone()),
        None => Ok(program(args)?.parent().ok_or("no folder")?.to_path_buf()),
    }
}

/// Initializes a cluster in `root/server` and writes its CA certificate to `root/ca.pem`.
pub(crate) fn init(runyard: &Path, root: &Path) -> Result<(), BenchError> {
    let said = Command::new(runyard)
        .args(["server", "init", "-o", "json", "--dir"])
        .arg(root.join("server"))
        .output()?;
    let founded = answer("server init", &said)?;
    let ca = founded["ca_pem"].as_str().ok_or("`server init` said no ca_pem")?;
    Ok(std::fs::write(root.join("ca.pem"), ca)?)
}

/// Starts the coordinator in `root/server` and waits until it announces its address.
pub(crate) fn serve(runyard: &Path, root: &Path, log: &str) -> Result<(Child, String), BenchError> {
    let announced = root.join("server/address.json");
    let _ = std::fs::remove_file(&announced);
    let mut command = Command::new(runyard);
    command.arg("server").arg("--dir").arg(root.join("server")).args(["--listen", "127.0.0.1:0"]);
    let path = root.join("server.log");
    let mut child = daemon(command, &path, log)?;
    let give_up = Instant::now() + READY;
    loop {
        let text = std::fs::read_to_string(&announced).unwrap_or_default();
        if let Ok(said) = serde_json::from_str::<Value>(&text)
            && let Some(address) = said["address"].as_str()
        {
            return Ok((child, address.to_owned()));
        }
        let ended = child.try_wait()?;
        if ended.is_some() || Instant::now() > give_up {
            let _ = child.kill();
            let log = std::fs::read_to_string(path).unwrap_or_default();
            return Err(format!("the coordinator does not serve ({ended:?}): {log}").into());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn daemon(mut command: Command, path: &Path, log: &str) -> Result<Child, BenchError> {
    let file = std::fs::File::options().create(true).append(true).open(path)?;
    command.env("RUNYARD_LOG", log).stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
    Ok(command.spawn()?)
}

fn answer(verb: &str, said: &std::process::Output) -> Result<Value, BenchError> {
    if !said.status.success() {
        return Err(format!("`{verb}`: {}", String::from_utf8_lossy(&said.stderr).trim()).into());
    }
    Ok(serde_json::from_slice(&said.stdout)?)
}
