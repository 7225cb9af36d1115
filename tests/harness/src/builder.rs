//! Configures and starts a test cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use crate::Cluster;
use crate::barrier;
use crate::cluster::{self, AgentOptions, ClusterOptions};

/// The configuration of a cluster that has not been started yet.
#[derive(Debug, Clone)]
pub struct ClusterBuilder {
    binary: PathBuf,
    agents: u32,
    gpus: u32,
    cpu_milli: u64,
    gateway: bool,
    mounts: Vec<PathBuf>,
    flags: Vec<String>,
    env: BTreeMap<String, String>,
    coordinator_env: BTreeMap<String, String>,
    coordinator_flags: Vec<String>,
    /// A directory outside `/tmp` that persists across tests.
    lasting: Option<PathBuf>,
}

impl ClusterBuilder {
    pub(crate) fn new(binary: PathBuf) -> Self {
        Self {
            binary,
            agents: 2,
            gpus: 2,
            cpu_milli: 2_000,
            gateway: false,
            mounts: Vec::new(),
            flags: Vec::new(),
            env: BTreeMap::from([
                (crate::CONTAINER_ENGINE.into(), "none".into()),
                ("PATH".into(), runyard_testkit::path_with_python().to_string_lossy().into()),
            ]),
            coordinator_env: BTreeMap::new(),
            coordinator_flags: Vec::new(),
            lasting: None,
        }
    }
    /// Sets the number of agents, named `node-1` onward. The default is two.
    pub fn agents(self, agents: u32) -> Self {
        Self { agents, ..self }
    }
    /// Sets the number of simulated GPUs per agent. The default is two.
    pub fn gpus(self, gpus: u32) -> Self {
        Self { gpus, ..self }
    }
    /// Sets the milli-CPUs that each agent offers, regardless of the host's CPUs. The default is
    /// 2,000.
    pub fn cpu_milli(self, cpu_milli: u64) -> Self {
        Self { cpu_milli, ..self }
    }
    /// Runs the gateway on the first agent.
    pub fn gateway(self) -> Self {
        Self { gateway: true, ..self }
    }
    /// Allows a host directory as a `mount:`.
    pub fn mount(mut self, folder: impl Into<PathBuf>) -> Self {
        self.mounts.push(folder.into());
        self
    }

    /// Adds flags to every agent.
    pub fn agent_flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    /// Sets an environment variable for all of the cluster's processes.
    pub fn env(mut self, name: &str, value: impl Into<String>) -> Self {
        self.env.insert(name.to_owned(), value.into());
        self
    }

    /// Sets environment variables for the coordinator only.
    pub fn coordinator_env(mut self, variables: BTreeMap<String, String>) -> Self {
        self.coordinator_env.extend(variables);
        self
    }

    /// Keeps the blobs at an `s3://` URL, which the coordinator reaches with `variables`.
    pub fn blobs_in(mut self, url: impl Into<String>, variables: BTreeMap<String, String>) -> Self {
        self.coordinator_flags =
            vec!["--peer-listen=127.0.0.1:0".into(), "--blobs".into(), url.into()];
        self.coordinator_env(variables)
    }

    /// Builds Python environments under a directory that outlives the test, so that the suite
    /// builds each only once. The cluster's files are placed there too.
    pub fn environments_in(self, folder: impl Into<PathBuf>) -> Self {
        Self { lasting: Some(folder.into()), ..self }
    }

    /// Starts the cluster and waits until all nodes are ready.
    ///
    /// # Panics
    /// Panics if it does not start, with the end of the logs in the message.
    pub fn start(self) -> Cluster {
        let mut dir = tempfile::Builder::new();
        let dir = match &self.lasting {
            Some(folder) => dir.prefix("cluster-").tempdir_in(folder),
            None => dir.prefix("runyard-test-").tempdir(),
        };
        let dir = dir.expect("a temporary folder");
        // Stages may run as another user, who must be able to traverse this directory.
        let passes = std::os::unix::fs::PermissionsExt::from_mode(0o711);
        std::fs::set_permissions(dir.path(), passes).expect("it is ours");
        let held = dir.path().join(barrier::FOLDER);
        std::fs::create_dir(&held).expect("a folder");
        let any_port = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
        let agents = (1..=self.agents).map(|number| AgentOptions {
            name: format!("node-{number}"),
            cpu_milli: Some(self.cpu_milli),
            memory_bytes: None,
            simulated_gpus: Some(self.gpus),
            gateway: (self.gateway && number == 1).then_some(any_port),
            mounts: self.mounts.iter().chain([&held]).cloned().collect(),
            flags: self.flags.clone(),
        });
        let options = ClusterOptions {
            binary: self.binary.clone(),
            dir: dir.path().join("cluster"),
            listen: any_port,
            agents: agents.collect(),
            // The demo uses the same location.
            environments: match self.lasting {
                Some(folder) => folder.join("cache/runyard/envs"),
                None => dir.path().join("envs"),
            },
            log_filter: "info".into(),
            env: self.env.clone(),
            coordinator_env: self.coordinator_env.clone(),
            coordinator_flags: self.coordinator_flags.clone(),
        };
        let inner =
            cluster::Cluster::open(options).unwrap_or_else(|error| panic!("{}", chain(&error)));
        let mut cluster = Cluster::new(inner, dir, self.binary);
        cluster.start_all();
        cluster.wait_nodes("ready", self.agents as usize);
        cluster
    }
}

/// Formats an error with its chain of causes.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text += &format!(": {error}");
        cause = error.source();
    }
    text
}
