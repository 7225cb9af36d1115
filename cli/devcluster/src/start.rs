//! Starts the cluster's processes, each in its own process group, and waits until they are ready.

use std::ffi::OsString;
use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use runyard_transport::{CredentialsFile, trusted_cas_from_pem};
use serde::Deserialize;

use super::{
    AgentOptions, COORDINATOR, Cluster, ClusterError, ManagedProcess, READY_TIMEOUT, ports,
    replace_file,
};
use crate::layout::tail;
use crate::watch::SupervisedProcess;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Number of log lines shown in an error.
const LOG_TAIL_LINES: usize = 15;
/// Environment variables that the coordinator inherits from this process.
const INHERITED_VARIABLES: [&str; 2] =
    ["RUNYARD_NODE_UNREACHABLE_AFTER", "RUNYARD_NODE_LOST_AFTER"];

/// The output of `server init -o json`.
#[derive(Deserialize)]
struct ServerInitOutput {
    ca_pem: String,
}

/// The contents of the `address.json` that a running coordinator writes.
#[derive(Deserialize)]
struct CoordinatorAnnouncement {
    pid: i32,
    address: SocketAddr,
}

/// The output of `token create agent -o json`.
#[derive(Deserialize)]
struct TokenCreateOutput {
    token: String,
}

impl Cluster {
    /// Initializes the cluster with `server init`.
    pub(super) fn initialize(&self) -> Result<(), ClusterError> {
        let dir = self.layout.coordinator_dir();
        // A directory without a token was left by an interrupted initialization and has never been
        // used.
        if dir.exists() {
            std::fs::remove_dir_all(&dir).map_err(ClusterError::io("clear", &dir))?;
        }

        let dir_text = dir.display().to_string();
        let stdout = self.run_cli(&["server", "init", "--dir", &dir_text, "-o", "json"])?;
        let output: ServerInitOutput = parse_command_output("server init", &stdout)?;
        replace_file(&self.layout.ca_file(), &output.ca_pem)
    }

    /// Starts a stopped process and waits until it is ready.
    pub fn start_process(&mut self, name: &str) -> Result<(), ClusterError> {
        let agent = self.options.agents.iter().find(|agent| agent.name == name).cloned();
        match agent {
            Some(agent) => self.start_agent(&agent),
            None => self.start_coordinator(),
        }
    }

    fn start_coordinator(&mut self) -> Result<(), ClusterError> {
        let mut listen = self.options.listen;
        if listen.port() == 0 {
            listen.set_port(self.ports.coordinator);
        }

        let dir = self.layout.coordinator_dir();
        let announcement_file = dir.join("address.json");
        // Remove the file left by a killed coordinator.
        let _ = std::fs::remove_file(&announcement_file);

        let mut command = self.command(COORDINATOR)?;
        for name in
            INHERITED_VARIABLES.into_iter().filter(|name| !self.options.env.contains_key(*name))
        {
            command.envs(std::env::var_os(name).map(|value| (name, value)));
        }
        command.envs(&self.options.coordinator_env);
        command.arg("server").arg("--dir").arg(&dir).arg("--listen").arg(listen.to_string());
        command.args(&self.options.coordinator_flags);

        let mut process = self.layout.spawn(COORDINATOR, command)?;
        let pid = process.pid();
        let address = self.wait_until_ready(COORDINATOR, &mut process, || {
            let announcement: CoordinatorAnnouncement =
                serde_json::from_slice(&std::fs::read(&announcement_file).ok()?).ok()?;
            (announcement.pid == pid).then_some(announcement.address)
        });

        // Track the process even if it is not ready, so that it is stopped with the others.
        self.processes.insert(COORDINATOR.to_owned(), SupervisedProcess::new(process));
        self.ports.coordinator = address?.port();
        self.ports.save(&self.layout.ports_file())?;
        self.write_credentials()
    }

    /// Writes the credentials file for clients.
    pub(super) fn write_credentials(&self) -> Result<(), ClusterError> {
        let read =
            |path: &Path| std::fs::read_to_string(path).map_err(ClusterError::io("read", path));
        let damaged =
            |path: &Path, reason: String| ClusterError::Corrupt { path: path.into(), reason };

        let (ca, token) = (self.layout.ca_file(), self.layout.token_file());
        let credentials = CredentialsFile {
            addresses: vec![self.address()],
            ca: trusted_cas_from_pem(&read(&ca)?)
                .map_err(|error| damaged(&ca, error.to_string()))?,
            token: Some(
                read(&token)?
                    .trim()
                    .parse()
                    .map_err(|_| damaged(&token, "it does not contain a valid token".into()))?,
            ),
        };

        let path = self.layout.credentials_file();
        credentials.save(&path).map_err(|error| {
            ClusterError::io("write", &path)(std::io::Error::other(error.to_string()))
        })
    }

    fn start_agent(&mut self, agent: &AgentOptions) -> Result<(), ClusterError> {
        let dir = self.layout.agent_dir(&agent.name);
        std::fs::create_dir_all(&dir).map_err(ClusterError::io("create directory", &dir))?;

        let mut command = self.command(&agent.name)?;
        command.arg("agent").arg("--dir").arg(&dir).args(["--node", &agent.name]);
        command.args(["--advertise", "127.0.0.1", "--network", "local"]);
        // The agents share the supervisor's binary and must not replace it.
        command.arg("--no-upgrades");
        // An environment is locked while it is built or used, so all agents on the host can share
        // the directory.
        command.arg("--environments").arg(&self.options.environments);

        if let Some(count) = agent.simulated_gpus {
            command.arg("--simulate-gpus").arg(count.to_string());
        }
        if let Some(milli) = agent.cpu_milli {
            command.arg("--cpus").arg(format!("{}.{:03}", milli / 1_000, milli % 1_000));
        }
        if let Some(bytes) = agent.memory_bytes {
            command.arg("--memory").arg(bytes.to_string());
        }
        if let Some(mut gateway) = agent.gateway {
            gateway.set_port(self.gateway_port(agent, gateway)?);
            command.arg("--gateway").arg(gateway.to_string());
        }
        for mount in &agent.mounts {
            command.arg("--mount").arg(mount);
        }
        command.args(&agent.flags);

        // An agent that has joined takes only the address from the join string.
        if !dir.join("identity.pem").exists() || self.ports.has_coordinator_moved {
            let stdout = self.run_cli(&["token", "create", "agent", &agent.name, "-o", "json"])?;
            let created: TokenCreateOutput = parse_command_output("token create", &stdout)?;
            // Pass the token in the environment, because every user on the host can read a command
            // line.
            command.env("RUNYARD_JOIN", format!("{}@{}", created.token, self.address()));
        }

        let mut process = self.layout.spawn(&agent.name, command)?;
        let identity = dir.join("identity.pem");
        let joined =
            self.wait_until_ready(&agent.name, &mut process, || identity.exists().then_some(()));
        self.processes.insert(agent.name.clone(), SupervisedProcess::new(process));
        joined
    }

    /// Returns and saves the gateway's port: the configured one, or else the one picked on the
    /// first start.
    fn gateway_port(
        &mut self,
        agent: &AgentOptions,
        configured: SocketAddr,
    ) -> Result<u16, ClusterError> {
        let saved_port = self.ports.gateways.get(&agent.name).copied();
        let port = match (configured.port(), saved_port) {
            (0, Some(port)) => port,
            (0, None) => {
                ports::reserve_address(configured.ip()).map(|address| address.port()).map_err(
                    ClusterError::io("allocate a port on", Path::new(&configured.ip().to_string())),
                )?
            }
            (port, _) => port,
        };

        self.ports.gateways.insert(agent.name.clone(), port);
        self.ports.save(&self.layout.ports_file())?;
        Ok(port)
    }

    /// Builds a `runyard` command whose stdout and stderr go to the log file for `name`.
    fn command(&self, name: &str) -> Result<Command, ClusterError> {
        let path = self.layout.log_file(name);
        let open = || {
            File::options()
                .create(true)
                .append(true)
                .open(&path)
                .map_err(ClusterError::io("open", &path))
        };

        let mut command = self.base_command();
        command.env("RUNYARD_LOG", &self.options.log_filter);
        command.stdin(Stdio::null()).stdout(open()?).stderr(open()?);
        // Ctrl-C in a terminal must reach only the supervisor, which then stops the others in
        // order.
        command.process_group(0);
        Ok(command)
    }

    /// Builds a `runyard` command that inherits no `RUNYARD_*` variable except the choice of the
    /// container engine.
    fn base_command(&self) -> Command {
        let mut command = Command::new(&self.options.binary);
        let inherited = std::env::vars_os()
            .map(|(name, _)| name)
            .filter(|name| name != "RUNYARD_CONTAINER_ENGINE");
        for name in inherited.filter(|name| name.to_string_lossy().starts_with("RUNYARD_")) {
            command.env_remove(name);
        }
        command.envs(&self.options.env).current_dir(&self.layout.root);
        command
    }

    /// Fails with the end of its log if a process has exited.
    pub fn check_running(&mut self) -> Result<(), ClusterError> {
        for (name, supervised) in &mut self.processes {
            if let Some(exit_status) = supervised.process.exit_status() {
                let (name, log) = (name.clone(), self.layout.log_file(name));
                let tail = tail(&log, LOG_TAIL_LINES);
                return Err(ClusterError::ExitedEarly { name, exit_status, tail, log });
            }
        }
        Ok(())
    }

    fn wait_until_ready<T>(
        &self,
        name: &str,
        process: &mut ManagedProcess,
        mut poll_ready: impl FnMut() -> Option<T>,
    ) -> Result<T, ClusterError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        let log = self.layout.log_file(name);
        loop {
            if let Some(value) = poll_ready() {
                return Ok(value);
            }

            let name = name.to_owned();
            let tail = || tail(&log, LOG_TAIL_LINES);
            if let Some(exit_status) = process.exit_status() {
                return Err(ClusterError::ExitedEarly { name, exit_status, tail: tail(), log });
            }
            if Instant::now() >= deadline {
                let seconds = READY_TIMEOUT.as_secs();
                return Err(ClusterError::ReadyTimeout { name, seconds, tail: tail(), log });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs a `runyard` command against the cluster and returns its stdout.
    pub fn run_cli(&self, args: &[&str]) -> Result<String, ClusterError> {
        let mut command = self.base_command();
        command.args(args).stdin(Stdio::null());
        for (name, value) in self.client_env() {
            command.env(name, value);
        }

        let output = command.output().map_err(ClusterError::io("start", &self.options.binary))?;
        if !output.status.success() {
            let verb = args.iter().take(2).copied().collect::<Vec<_>>().join(" ");
            let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            return Err(ClusterError::CommandFailed { verb, message });
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Returns the environment variables that point the CLI at this cluster.
    pub fn client_env(&self) -> Vec<(&'static str, OsString)> {
        let token = std::fs::read_to_string(self.layout.token_file()).unwrap_or_default();
        vec![
            ("RUNYARD_ADDRESS", self.address().into()),
            ("RUNYARD_CA", self.layout.ca_file().into()),
            ("RUNYARD_TOKEN", token.trim().into()),
        ]
    }
}

fn parse_command_output<'a, T: Deserialize<'a>>(
    verb: &str,
    text: &'a str,
) -> Result<T, ClusterError> {
    serde_json::from_str(text).map_err(|error| ClusterError::CommandFailed {
        verb: verb.into(),
        message: error.to_string(),
    })
}
