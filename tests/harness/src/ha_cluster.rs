//! A test cluster with several coordinators and agents.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::{ManagedProcess, workers};
use crate::host_lock::HostShare;
use crate::{
    BackgroundCommand, CliOutput, FakeClocks, StageBarrier, TestNetwork, barrier, clock, wait_for,
};

/// How long a process may take to start serving, and a cluster to form.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a run may take to reach a state.
const RUN_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the kernel may take to end a killed process.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
const GRACE: Duration = Duration::from_secs(1);

/// Options for the environment of a cluster's processes. By default nothing is customized.
#[derive(Debug, Default)]
pub struct HaClusterOptions {
    /// Each coordinator has a wall clock that the test [sets](HaCluster::set_clock).
    pub clocks: Option<FakeClocks>,
    /// Puts each process on its own host, named after the process. Otherwise all use loopback.
    pub network: Option<TestNetwork>,
    /// Environment variables of the agents. In their values, `{node}` is replaced with the node's
    /// name.
    pub agents_env: BTreeMap<String, String>,
    /// Environment variables of the coordinators.
    pub coordinators_env: BTreeMap<String, String>,
    /// Flags for the resources that agents offer. If empty, they offer one simulated GPU and two
    /// CPUs.
    pub offer: Vec<String>,
    /// PEM files of the cluster's CA and its key. If unset, the cluster generates a CA.
    pub authority: Option<(PathBuf, PathBuf)>,
    /// Omits `--blobs`, so that the first coordinator starts with a private blob directory.
    pub own_blobs: bool,
    /// The value of `--blobs`. If unset, it is a directory that all coordinators share.
    pub blobs: Option<String>,
}

impl HaClusterOptions {
    /// Keeps the blobs at an `s3://` URL, which the coordinators reach with `variables`.
    pub fn with_blobs(url: impl Into<String>, variables: BTreeMap<String, String>) -> Self {
        Self { blobs: Some(url.into()), coordinators_env: variables, ..Self::default() }
    }
}

/// A cluster of coordinators (`c1` onward) and agents (`node-1` onward) with one shared blob
/// store. All processes stop on drop. If the test panics, the directory is kept.
#[derive(Debug)]
pub struct HaCluster {
    dir: Option<TempDir>,
    binary: PathBuf,
    /// Each coordinator's client address and peer address, by name. They stay the same across
    /// restarts.
    coordinators: BTreeMap<String, (String, String)>,
    agents: Vec<String>,
    processes: BTreeMap<String, ManagedProcess>,
    surroundings: HaClusterOptions,
    _share: HostShare,
}

impl HaCluster {
    /// Starts one coordinator and `agents` agents with one simulated GPU each, then adds
    /// coordinators until there are `coordinators` voters.
    ///
    /// # Panics
    /// Panics if a process does not start, with the end of its log in the message.
    pub fn start(binary: impl Into<PathBuf>, coordinators: u32, agents: u32) -> Self {
        Self::start_in(HaClusterOptions::default(), binary, coordinators, agents)
    }

    /// Like [`start`](Self::start), but with custom [`HaClusterOptions`].
    pub fn start_in(
        surroundings: HaClusterOptions,
        binary: impl Into<PathBuf>,
        coordinators: u32,
        agents: u32,
    ) -> Self {
        let dir = tempfile::Builder::new().prefix("runyard-test-").tempdir();
        let mut group = Self {
            dir: Some(dir.expect("a temporary folder")),
            binary: binary.into(),
            coordinators: BTreeMap::new(),
            agents: Vec::new(),
            processes: BTreeMap::new(),
            surroundings,
            _share: HostShare::acquire(),
        };
        let first = group.home("c1").display().to_string();
        let mut init =
            group.command(group.root(), &["server", "init", "--dir", &first, "-o", "json"]);
        if let Some((certificates, key)) = &group.surroundings.authority {
            init.arg("--ca-cert").arg(certificates).arg("--ca-key").arg(key);
        }
        let made =
            CliOutput::new("runyard server init".into(), init.output().expect("the binary starts"));
        let made = made.exits(0).json();
        let pem = made["ca_pem"].as_str().expect("a CA");
        fs_err::write(group.root().join("ca.pem"), pem).expect("written");
        group.begin("c1");
        // The coordinator is listening, but is not the leader yet.
        group.wait_voters(1);
        // The agents know only the first coordinator, and must discover the others.
        for number in 1..=agents {
            group.begin_agent(&format!("node-{number}"));
        }
        for number in 2..=coordinators {
            let name = format!("c{number}");
            if coordinators == 2 { group.add_second(&name) } else { group.add(&name) }
        }
        group.wait_voters(coordinators as usize);
        group.wait_nodes(agents as usize);
        group
    }

    /// Waits until at least `count` nodes are ready.
    pub fn wait_nodes(&self, count: usize) {
        wait_for("the nodes", READY_TIMEOUT, || {
            let said = self.cli(self.root(), &["nodes", "ls", "-o", "json"]);
            let ready = said.stdout.matches("\"ready\"").count();
            if said.code == Some(0) && ready >= count { Ok(()) } else { Err(said.to_string()) }
        });
    }

    /// Sets a running coordinator's wall clock: `+0` is the real time and `-1h` is an hour behind.
    pub fn set_clock(&self, name: &str, ahead: &str) {
        clock::set(&self.home(name), ahead);
    }

    /// Returns the network between the hosts.
    ///
    /// # Panics
    /// Panics if the cluster runs on loopback.
    pub fn network(&self) -> &TestNetwork {
        self.surroundings.network.as_ref().expect("the group was started on a network of its own")
    }

    /// Joins another coordinator to the cluster and starts it.
    pub fn add(&mut self, name: &str) {
        let said = self.cli(self.root(), &["token", "create", "peer", "-o", "json"]).exits(0);
        let token = said.json()["token"].as_str().expect("a token").to_owned();
        self.join(name, &format!("{token}@{}", self.addresses()));
    }

    /// Joins a second coordinator that votes even though there is no third.
    pub fn add_second(&mut self, name: &str) {
        let add = ["cluster", "add", "--two", "-o", "json"];
        let made = self.cli(self.root(), &add).exits(0).json();
        self.add_by(name, &made);
    }

    /// Joins and starts another coordinator, using the output of `cluster add` or
    /// `cluster replace`.
    pub fn add_by(&mut self, name: &str, made: &Value) {
        let text = |value: &Value| value.as_str().expect("a text").to_owned();
        let addresses = made["addresses"].as_array().expect("addresses").iter().map(text);
        let addresses: Vec<String> = addresses.collect();
        assert_eq!(text(&made["blobs"]), self.blobs());
        self.join(name, &format!("{}@{}", text(&made["token"]), addresses.join(",")));
    }

    fn join(&mut self, name: &str, by: &str) {
        let home = self.home(name).display().to_string();
        let mut join = self.command(self.root(), &["server", "join", "--dir", &home]);
        // Pass the token in the environment: any user on the host can read a command line.
        join.env("RUNYARD_JOIN", by);
        CliOutput::new("runyard server join".into(), join.output().expect("the binary starts"))
            .exits(0);
        self.begin(name);
    }

    /// Adds a coordinator under the next unused name, and returns that name.
    pub fn add_another(&mut self) -> String {
        let mut names = (1..).map(|number| format!("c{number}"));
        let name = names.find(|name| !self.home(name).exists()).expect("they never end");
        self.add(&name);
        name
    }

    /// Removes a coordinator from the cluster permanently and kills its process.
    pub fn remove(&mut self, name: &str) {
        self.cli(self.root(), &["cluster", "remove", &self.id(name)]).exits(0);
        self.forget(name);
    }

    /// Kills the process of a coordinator that has left the cluster, and stops tracking it.
    pub fn forget(&mut self, name: &str) {
        self.kill(name);
        self.coordinators.remove(name);
    }

    /// Returns the names of the cluster's coordinators, whether or not they are running.
    pub fn names(&self) -> Vec<String> {
        self.coordinators.keys().cloned().collect()
    }

    /// Starts a stopped coordinator and waits until it is listening.
    pub fn begin(&mut self, name: &str) {
        self.launch(name);
        self.meet(name);
    }

    /// Waits until a started coordinator announces its addresses, and records them.
    pub fn meet(&mut self, name: &str) {
        let announced = self.home(name).join("address.json");
        let said: Value = self
            .wait_process(name, || serde_json::from_slice(&fs_err::read(&announced).ok()?).ok());
        // A coordinator with a private blob directory has no peer address.
        let address = |key: &str| said[key].as_str().unwrap_or_default().to_owned();
        let addresses = (address("address"), address("peer_address"));
        self.coordinators.insert(name.to_owned(), addresses);
    }

    /// Starts a stopped coordinator without waiting for it.
    pub fn launch(&mut self, name: &str) {
        let any = SocketAddr::new(self.host(name), 0).to_string();
        let (listen, peer_listen) =
            self.coordinators.get(name).cloned().unwrap_or_else(|| (any.clone(), any.clone()));
        let peer_listen = if peer_listen.is_empty() { any } else { peer_listen };
        let (home, blobs) = (self.home(name), self.blobs());
        let announced = home.join("address.json");
        // Remove the file left by a killed process.
        let _ = fs_err::remove_file(&announced);
        let mut command = self.daemon("server", &home);
        command.envs(&self.surroundings.coordinators_env);
        command.arg("--listen").arg(listen).arg("--peer-listen").arg(peer_listen);
        if !self.surroundings.own_blobs {
            command.arg("--blobs").arg(blobs);
        }
        if let Some(clocks) = &self.surroundings.clocks {
            clocks.give(&mut command, &home);
        }
        self.spawn(name, command);
    }

    /// Returns the location of the shared blob store.
    fn blobs(&self) -> String {
        let folder = || self.root().join("blobs").display().to_string();
        self.surroundings.blobs.clone().unwrap_or_else(folder)
    }

    /// Returns the options that apply to all processes started from now on.
    pub fn options_mut(&mut self) -> &mut HaClusterOptions {
        &mut self.surroundings
    }

    /// Uses `binary` for all processes started from now on, including the CLI.
    pub fn switch_to(&mut self, binary: impl Into<PathBuf>) {
        self.binary = binary.into();
    }

    /// Starts a new agent, or restarts a stopped one with its existing certificate.
    pub fn begin_agent(&mut self, name: &str) {
        self.begin_agent_by(name, &self.addresses());
    }

    /// Like `begin_agent`, but gives the agent the specified coordinator `addresses`.
    pub fn begin_agent_by(&mut self, name: &str, addresses: &str) {
        let made = self.cli(self.root(), &["token", "create", "agent", name, "-o", "json"]);
        let token = made.exits(0).json()["token"].as_str().expect("a token").to_owned();
        let home = self.home(name);
        let mut command = self.daemon("agent", &home);
        let host = self.host(name).to_string();
        command.args(["--node", name, "--advertise", &host, "--network", "local"]);
        let HaClusterOptions { offer, agents_env, .. } = &self.surroundings;
        match offer.is_empty() {
            true => command.args(["--simulate-gpus", "1", "--cpus", "2"]),
            false => command.args(offer),
        };
        command.envs(agents_env.iter().map(|(key, value)| (key, value.replace("{node}", name))));
        command.arg("--environments").arg(self.root().join("envs"));
        command.arg("--mount").arg(self.folder(barrier::FOLDER));
        command.env("RUNYARD_JOIN", format!("{token}@{addresses}"));
        self.spawn(name, command);
        if !self.agents.iter().any(|known| known == name) {
            self.agents.push(name.to_owned());
        }
        self.wait_process(name, || home.join("identity.pem").exists().then_some(()));
    }

    /// Starts an agent supervisor, like a pod's first process, that joins or has joined as `node`
    /// in `dir`. It runs agents from `program`, which an upgrade may replace. The caller must stop
    /// it.
    pub fn begin_host(&self, node: &str, program: &Path, dir: &Path) -> Child {
        let mut command = Command::new(program);
        command.args(["agent", "--supervise", "--grace", "5", "--node", node, "--dir"]).arg(dir);
        command.args(["--simulate-gpus", "1", "--cpus", "2"]).env(crate::CONTAINER_ENGINE, "none");
        command.args(["--mount", &self.hold().named_in("HOLD")]).stdin(Stdio::null());
        if !dir.join("identity.pem").exists() {
            let made = self.cli(self.root(), &["token", "create", "agent", "-o", "json"]).exits(0);
            let token = made.json()["token"].as_str().expect("a token").to_owned();
            command.env("RUNYARD_JOIN", format!("{token}@{}", self.addresses()));
        }
        command.spawn().expect("it starts")
    }

    /// Returns the address of the host for the named process, creating the host if needed.
    fn host(&mut self, name: &str) -> IpAddr {
        let network = self.surroundings.network.as_mut();
        network.map_or(Ipv4Addr::LOCALHOST.into(), |network| network.plug_in(name))
    }

    fn spawn(&mut self, name: &str, mut command: Command) {
        let mut spawn = || command.spawn().expect("it starts");
        let child = match &self.surroundings.network {
            Some(network) => network.on(name, spawn),
            None => spawn(),
        };
        self.processes.insert(name.to_owned(), ManagedProcess::from_child(child));
    }

    fn wait_process<T>(&mut self, name: &str, mut ready: impl FnMut() -> Option<T>) -> T {
        let log = self.home(name).with_extension("log");
        let process = self.processes.get_mut(name).expect("it was started");
        wait_for(&format!("{name} to serve"), READY_TIMEOUT, || {
            if let Some(found) = ready() {
                return Ok(found);
            }
            let text = fs_err::read_to_string(&log).unwrap_or_default();
            let tail: Vec<&str> = text.lines().rev().take(15).collect();
            let tail: Vec<&str> = tail.into_iter().rev().collect();
            match process.exit_status() {
                Some(how) => panic!("{name} ended ({how}):\n{}", tail.join("\n")),
                None => Err(tail.join("\n")),
            }
        })
    }

    /// Kills a process with SIGKILL. It is not restarted.
    pub fn kill(&mut self, name: &str) {
        self.signal(name, Signal::SIGKILL);
        let process = self.processes.get_mut(name).expect("it was started");
        assert!(process.wait(KILL_TIMEOUT), "{name} does not end");
    }

    /// Returns the PID of a started process.
    pub fn pid(&self, name: &str) -> i32 {
        self.processes[name].pid()
    }

    /// Returns whether a process has exited.
    pub fn has_ended(&mut self, name: &str) -> bool {
        self.processes.get_mut(name).expect("it was started").exit_status().is_some()
    }

    /// Returns the number of live shims on a node.
    pub fn shims(&self, node: &str) -> usize {
        workers::running_shim_pids(&self.home(node).join("workers")).len()
    }

    /// Sends a signal to a process.
    pub fn signal(&mut self, name: &str, signal: Signal) {
        self.processes.get_mut(name).expect("it was started").signal(signal);
    }

    /// Waits for a process to exit, and returns its exit status as text.
    pub fn wait_end(&mut self, name: &str, patience: Duration) -> String {
        let process = self.processes.get_mut(name).expect("it was started");
        assert!(process.wait(patience), "{name} does not end");
        process.exit_status().unwrap_or_default()
    }

    /// Returns the coordinators' roles by name, as reported by the cluster.
    pub fn roles(&self) -> Result<BTreeMap<String, String>, String> {
        let peers = self.peers()?;
        let role = |peer: &Value| peer["role"].as_str().unwrap_or_default().to_owned();
        Ok(peers.iter().map(|(name, peer)| (name.clone(), role(peer))).collect())
    }

    /// Returns a coordinator's peer ID.
    ///
    /// # Panics
    /// Panics if the cluster does not know the coordinator.
    #[track_caller]
    pub fn id(&self, name: &str) -> String {
        let id = |peers: BTreeMap<String, Value>| Some(peers.get(name)?["id"].as_str()?.to_owned());
        wait_for(&format!("the id of {name}"), READY_TIMEOUT, || {
            self.peers().and_then(|peers| id(peers).ok_or_else(|| "it is unknown".to_owned()))
        })
    }

    /// Returns the Raft term, which approximates the number of elections.
    pub fn term(&self) -> u64 {
        wait_for("raft's term", READY_TIMEOUT, || {
            let status = self.status()?;
            status["term"].as_u64().ok_or_else(|| status.to_string())
        })
    }

    fn status(&self) -> Result<Value, String> {
        let said = self.cli(self.root(), &["cluster", "status", "-o", "json"]);
        if said.code == Some(0) { Ok(said.json()) } else { Err(said.to_string()) }
    }

    /// Returns each coordinator's `cluster status` entry, by name.
    fn peers(&self) -> Result<BTreeMap<String, Value>, String> {
        let status = self.status()?;
        let items = status["items"].as_array().cloned().unwrap_or_default();
        let name_of = |peer: &Value| {
            let at = |(_, (_, peers)): &(&String, &(String, String))| peer["address"] == **peers;
            self.coordinators.iter().find(at).map(|(name, _)| name.clone())
        };
        Ok(items.into_iter().filter_map(|peer| Some((name_of(&peer)?, peer))).collect())
    }

    /// Waits until there is a leader and `count` voters, including the leader.
    pub fn wait_voters(&self, count: usize) {
        wait_for(&format!("{count} coordinators that vote"), READY_TIMEOUT, || {
            let roles = self.roles()?;
            let voters = roles.values().filter(|role| matches!(role.as_str(), "leader" | "voter"));
            if voters.count() == count { Ok(()) } else { Err(format!("{roles:?}")) }
        });
    }

    /// Waits until every coordinator has caught up and serves the latest state itself.
    pub fn wait_in_step(&self) {
        for name in self.coordinators.keys() {
            wait_for(&format!("{name} to be in step"), READY_TIMEOUT, || {
                // Each coordinator serves this from its own copy, once that is as recent as the
                // leader's.
                let said = self.cli_at(name, &["token", "ls", "-o", "json"]);
                if said.code == Some(0) { Ok(()) } else { Err(said.to_string()) }
            });
        }
    }

    /// Waits for a leader and returns its name.
    pub fn leader(&self) -> String {
        wait_for("a leader", READY_TIMEOUT, || {
            let roles = self.roles()?;
            let leader = roles.iter().find(|(_, role)| *role == "leader");
            leader.map(|(name, _)| name.clone()).ok_or_else(|| format!("{roles:?}"))
        })
    }

    /// Returns the address at which a coordinator serves users and agents.
    pub fn address(&self, name: &str) -> &str {
        &self.coordinators[name].0
    }

    /// Returns all coordinators' addresses in the format of `RUNYARD_ADDRESS`.
    pub fn addresses(&self) -> String {
        let all = self.coordinators.values().map(|(address, _)| address.as_str());
        all.collect::<Vec<_>>().join(",")
    }

    /// Returns the barrier that this cluster's stages can wait on.
    pub fn hold(&self) -> StageBarrier {
        StageBarrier::below(self.root())
    }

    /// Returns the directory that holds all of the cluster's files.
    pub fn root(&self) -> &Path {
        self.dir.as_ref().expect("it is there until the drop").path()
    }

    /// Creates a directory for the test's own use, and returns its path.
    pub fn folder(&self, name: &str) -> PathBuf {
        let folder = self.root().join(name);
        fs_err::create_dir_all(&folder).expect("a folder");
        folder
    }

    /// Returns the data directory of a process.
    pub fn home(&self, name: &str) -> PathBuf {
        self.root().join("home").join(name)
    }

    /// Runs the CLI with the addresses of all coordinators.
    pub fn cli(&self, folder: &Path, args: &[&str]) -> CliOutput {
        self.caller().cli(folder, args)
    }

    /// Returns a CLI runner that can be used while the cluster is being changed. It knows the
    /// current coordinators.
    pub fn caller(&self) -> CliRunner {
        let token = fs_err::read_to_string(self.home("c1").join("admin.token"));
        let token = token.ok().filter(|_| !self.coordinators.is_empty());
        CliRunner {
            binary: self.binary.clone(),
            root: self.root().to_owned(),
            login: token.map(|token| (self.addresses(), token.trim().to_owned())),
        }
    }

    /// Submits the pipeline in `folder` and returns the run's name.
    #[track_caller]
    pub fn submit(&self, folder: &Path) -> String {
        self.cli(folder, &["run", "-d"]).exits(0).stdout.trim().to_owned()
    }

    /// Waits until a run is in `state`, and returns its description.
    #[track_caller]
    pub fn wait_state(&self, run: &str, state: &str) -> Value {
        wait_for(&format!("{run} to be {state}"), RUN_TIMEOUT, || {
            let said = self.cli(self.root(), &["describe", run, "-o", "json"]);
            match said.code {
                Some(0) if said.json()["state"] == state => Ok(said.json()),
                _ => Err(said.to_string()),
            }
        })
    }

    /// Runs the CLI with the address of only one coordinator.
    pub fn cli_at(&self, name: &str, args: &[&str]) -> CliOutput {
        let mut command = self.command(self.root(), args);
        command.env("RUNYARD_ADDRESS", self.address(name));
        let output = command.output().expect("the binary starts");
        CliOutput::new(format!("runyard {} (at {name})", args.join(" ")), output)
    }

    /// Starts the CLI in the background, capturing its output for
    /// [`BackgroundCommand::wait_with_output`].
    pub fn cli_begun(&self, folder: &Path, args: &[&str]) -> BackgroundCommand {
        self.caller().cli_begun(folder, args)
    }

    fn daemon(&self, verb: &str, home: &Path) -> Command {
        fs_err::create_dir_all(home).expect("a folder");
        let log = home.with_extension("log");
        let log = File::options().create(true).append(true).open(log).expect("a log");
        let mut command = self.command(self.root(), &[verb, "--dir"]);
        command.arg(home).env("RUNYARD_LOG", "info").stdout(Stdio::null()).stderr(log);
        for clients in ["RUNYARD_ADDRESS", "RUNYARD_TOKEN", "RUNYARD_CA"] {
            command.env_remove(clients);
        }
        command
    }

    fn command(&self, folder: &Path, args: &[&str]) -> Command {
        self.caller().command(folder, args)
    }
}

/// Runs the CLI against a [`HaCluster`] from any thread.
#[derive(Debug, Clone)]
pub struct CliRunner {
    binary: PathBuf,
    root: PathBuf,
    /// The addresses and token, once a coordinator exists.
    login: Option<(String, String)>,
}

impl CliRunner {
    /// Returns a runner that uses `addresses` instead.
    pub fn at(self, addresses: &str) -> Self {
        let login = self.login.map(|(_, token)| (addresses.to_owned(), token));
        Self { login, ..self }
    }

    /// Logs in at `address`, and returns a runner that relies only on its saved context.
    #[track_caller]
    pub fn log_in(self, address: &str) -> Self {
        let (_, token) = self.login.clone().expect("there is a coordinator");
        let person = Self { login: None, ..self };
        let mut login = person.command(&person.root, &["login", address, "--ca-file"]);
        login.arg(person.root.join("ca.pem")).env("RUNYARD_TOKEN", token);
        CliOutput::new("runyard login".into(), login.output().expect("the binary starts")).exits(0);
        person
    }

    /// Runs the CLI in `folder` and waits for it to exit.
    pub fn cli(&self, folder: &Path, args: &[&str]) -> CliOutput {
        let output = self.command(folder, args).output().expect("the binary starts");
        CliOutput::new(format!("runyard {}", args.join(" ")), output)
    }

    /// Starts the CLI in the background, capturing its output for
    /// [`BackgroundCommand::wait_with_output`].
    pub fn cli_begun(&self, folder: &Path, args: &[&str]) -> BackgroundCommand {
        let mut command = self.command(folder, args);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        BackgroundCommand::new(command.spawn().expect("the binary starts"))
    }

    fn command(&self, folder: &Path, args: &[&str]) -> Command {
        let mut command = crate::cli::isolated_command(&self.binary);
        command.args(args).current_dir(folder).stdin(Stdio::null());
        command.env(crate::CONTAINER_ENGINE, "none");
        // Do not read or write the files of the user running the tests.
        command.env("XDG_CONFIG_HOME", self.root.join("config"));
        command.env("XDG_CACHE_HOME", self.root.join("cache"));
        command.env("XDG_DATA_HOME", self.root.join("user-data"));
        command.env_remove("VIRTUAL_ENV").env_remove("CONDA_PREFIX");
        if let Some((addresses, token)) = &self.login {
            command.env("RUNYARD_ADDRESS", addresses).env("RUNYARD_TOKEN", token);
            command.env("RUNYARD_CA", self.root.join("ca.pem"));
        }
        command
    }
}

impl Drop for HaCluster {
    fn drop(&mut self) {
        for process in self.processes.values_mut() {
            process.signal(Signal::SIGKILL);
        }
        for (name, process) in &mut self.processes {
            if !process.wait(KILL_TIMEOUT) {
                eprintln!("warning: {name} does not end");
            }
        }
        let roots: Vec<PathBuf> =
            self.agents.iter().map(|name| self.home(name).join("workers")).collect();
        workers::stop_all(&roots, GRACE);
        if std::thread::panicking()
            && let Some(dir) = self.dir.take()
        {
            eprintln!("the group's directory, with its logs: {}", dir.keep().display());
        }
    }
}
