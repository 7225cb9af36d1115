//! Runs the current binary on a temporary copy of a release's directories.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{CliOutput, ProcessSweeper, free_address, scaled_timeout, wait_for};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::Value;
use tempfile::TempDir;

use crate::release::Release;

/// How long any one step may take.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(45);

/// The projects that `start_collected` collects, by the first release that has them.
const COLLECTED_PROJECTS: [(&str, &[&str]); 5] = [
    ("0.2.0", &["data"]),
    ("0.3.0", &["hold", "pending", "seeds", "capture"]),
    ("0.4.0", &["test-snapshot", "server-log", "committed", "published", "packs"]),
    ("0.5.0", &["init-snapshot", "regions-log", "anchor-snapshot", "groups-log"]),
    ("0.6.0", &["version-1", "version-2", "tiers", "uploads", "shards"]),
];

/// Returns a command for the current binary that ignores the caller's Runyard settings.
pub(crate) fn runyard(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_runyard"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RUNYARD_") {
            command.env_remove(name);
        }
    }
    command.args(arguments.split_whitespace()).env("NO_COLOR", "1").env_remove("CLICOLOR_FORCE");
    command.stdin(Stdio::null());
    command
}

/// Returns a `PATH` on which `docker` and `podman` fail, so that the agent leaves the host's engines alone.
fn path_without_container_engines(root: &Path) -> String {
    let stubs = root.join("bin");
    fs_err::create_dir(&stubs).expect("created");
    for engine in ["docker", "podman"] {
        std::os::unix::fs::symlink("/bin/false", stubs.join(engine)).expect("a link");
    }

    format!("{}:{}", stubs.display(), runyard_testkit::path_with_python().display())
}

/// Takes the changelog's step for a recorded pipeline file of version 1 or 2, so that it can be submitted again.
pub(crate) fn set_version_3(file: &Path) {
    let text = fs_err::read_to_string(file).expect("a pipeline file");
    let upgraded = text.replace("\nversion: 1\n", "\nversion: 3\n");
    fs_err::write(file, upgraded.replace("\nversion: 2\n", "\nversion: 3\n")).expect("written");
}

/// An unpacked `stored.tar.gz`, and the daemons that run on it.
#[derive(Debug)]
pub(crate) struct RecordedCluster {
    /// The coordinator's address; empty until it has started.
    pub(crate) address: String,
    /// The address of the agent's metrics, once it has started.
    pub(crate) agent_metrics: Option<SocketAddr>,
    pub(crate) release: Release,
    daemons: Vec<Child>,
    /// Variables for every daemon and command.
    pub(crate) env: Vec<(&'static str, String)>,
    // Declared before `root`: workers must be gone before their files are removed.
    _sweep: ProcessSweeper,
    root: TempDir,
    /// The release's `stored.tar.gz`, whose lock reserves the agent. It is closed after the sweep.
    archive: std::fs::File,
}

impl RecordedCluster {
    pub(crate) fn unpack(release: &Release) -> Self {
        let root = tempfile::tempdir().expect("a temporary folder");
        let mut tar = Command::new("tar");
        tar.arg("-xpzf").arg(release.path("stored.tar.gz")).arg("-C").arg(root.path());
        let output = tar.arg("--no-same-owner").output().expect("tar starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Self {
            address: String::new(),
            agent_metrics: None,
            release: release.clone(),
            daemons: Vec::new(),
            env: vec![("PATH", path_without_container_engines(root.path()))],
            _sweep: ProcessSweeper::of(root.path()),
            root,
            archive: std::fs::File::open(release.path("stored.tar.gz")).expect("the archive"),
        }
    }

    /// Unpacks a release, starts its coordinator, collects the blobs, and starts its agent.
    pub(crate) fn start_collected(release: &Release) -> Self {
        let mut cluster = Self::unpack(release);
        cluster.reserve_agent();
        cluster.start_server("server");

        let recorded = COLLECTED_PROJECTS.iter().filter(|(first, _)| release.is_since(first));
        for project in recorded.flat_map(|(_, projects)| *projects) {
            cluster.cli(&format!("storage gc --project {project} --grace 0")).exits(0);
            cluster.cli(&format!("storage check --project {project}")).exits(0);
        }
        cluster.start_agent();
        cluster
    }

    /// Raises the state version to the newest that the current binary supports, and turns collection on.
    pub(crate) fn finalize(&self) {
        self.cli("cluster finalize --yes").exits(0);

        let status = self.json("cluster status");
        assert_eq!(status["state_version"], status["items"][0]["state_version"], "{status:#}");
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Copies a pipeline that needs no code to a folder of its own, with version 3. Returns its path.
    pub(crate) fn upgraded_pipeline(&self, name: &str) -> String {
        let file = self.path(&format!("upgraded-{name}/{name}"));
        fs_err::create_dir_all(file.with_file_name("")).expect("created");
        fs_err::copy(self.path("project").join(name), &file).expect("copied");
        set_version_3(&file);
        file.display().to_string()
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs_err::read_to_string(self.path(name)).expect("a file of the cluster")
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = runyard(arguments);
        command.current_dir(self.path("project")).env("XDG_CONFIG_HOME", self.path("config"));
        command.envs(self.env.iter().cloned());
        command
    }

    fn spawn(&mut self, arguments: &str, dir: &str) {
        let log = std::fs::File::create(self.path(&format!("{dir}.log"))).expect("a log file");
        let mut command = self.command(arguments);
        command.arg("--dir").arg(self.path(dir)).stdout(Stdio::null()).stderr(log);
        self.daemons.push(command.spawn().expect("the daemon starts"));
    }

    /// Starts a coordinator on the directory `dir`, on a free port.
    pub(crate) fn start_server(&mut self, dir: &str) {
        // On a busy machine, a test without the agent can outlast the default, which would change the answers.
        self.spawn(
            "server --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --node-lost-after 24h",
            dir,
        );
        let file = self.path(dir).join("address.json");
        let server = self.daemons.last_mut().expect("it was just started");
        let announced = wait_for("the coordinator to listen", TIMEOUT, || {
            assert_eq!(server.try_wait().expect("a status"), None, "the coordinator exited");
            fs_err::read(&file).map_err(|error| error.to_string())
        });
        let announced: Value = serde_json::from_slice(&announced).expect("JSON");
        self.address = announced["address"].as_str().expect("an address").to_owned();
    }

    /// Waits until no other test runs this release's agent. Its copies give their workers the same
    /// IDs and cgroups, so they would kill each other's.
    ///
    /// Call this before the coordinator starts, or it may declare the node unreachable during the wait.
    fn reserve_agent(&self) {
        self.archive.lock().expect("the archive is locked");
    }

    /// Starts the recorded agent.
    ///
    /// An agent whose certificate has expired renews it by itself, so the age of the recording does not matter.
    fn start_agent(&mut self) {
        // The agent remembers the coordinator's port, which is different in every test run.
        let mut memory: Value = serde_json::from_str(&self.read("agent/agent.json")).expect("JSON");
        memory["addresses"] = [self.address.as_str()].as_slice().into();
        fs_err::write(self.path("agent/agent.json"), memory.to_string()).expect("written");

        let metrics = free_address();
        let arguments = format!(
            "agent --node node-1 --simulate-gpus 2 --cpus 4 --memory 4GB --label rack=a1 \
             --advertise 127.0.0.1 --gateway 127.0.0.1:0 --metrics {metrics} --cache-age never"
        );
        self.spawn(&arguments, "agent");
        self.agent_metrics = Some(metrics);
    }

    /// Stops the daemons in an orderly way.
    pub(crate) fn stop(&mut self) {
        while let Some(mut daemon) = self.daemons.pop() {
            let pid = Pid::from_raw(daemon.id().try_into().expect("a pid"));
            kill(pid, Signal::SIGTERM).expect("the daemon runs");
            daemon.wait().expect("the daemon exits");
        }
    }

    fn command_as(&self, token_file: &str, arguments: &str) -> Command {
        let mut command = self.command(arguments);
        command.env("RUNYARD_CA", self.path("ca.pem"));
        command.env("RUNYARD_TOKEN", self.read(token_file).trim());
        if !self.address.is_empty() {
            command.env("RUNYARD_ADDRESS", &self.address);
        }
        command
    }

    /// Runs a command with the token in `token_file`, and returns its raw output.
    pub(crate) fn output_as(&self, token_file: &str, arguments: &str) -> Output {
        self.command_as(token_file, arguments).output().expect("the command starts")
    }

    pub(crate) fn set_secret(&self, project: &str, name: &str, value: &str) {
        // Checks of different projects run at the same time.
        let file = self.path(&format!("secret-{project}-{name}"));
        fs_err::write(&file, value).expect("written");
        let stdin = std::fs::File::open(file).expect("the secret's file");

        let arguments = format!("secrets set {name} --project {project}");
        let output = self.command_as(ADMIN, &arguments).stdin(stdin).output();
        CliOutput::new(arguments, output.expect("the command starts")).exits(0);
    }

    /// Runs a command with the token in `token_file`.
    pub(crate) fn cli_as(&self, token_file: &str, arguments: &str) -> CliOutput {
        let output = self.output_as(token_file, arguments);
        CliOutput {
            call: format!("runyard {arguments}"),
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs a command as the recorded admin, in another working directory than `project`.
    pub(crate) fn cli_in(&self, dir: &Path, arguments: &str) -> CliOutput {
        let output = self.command_as(ADMIN, arguments).current_dir(dir).output();
        CliOutput::new(arguments.to_owned(), output.expect("the command starts"))
    }

    /// Runs a command as the recorded admin.
    pub(crate) fn cli(&self, arguments: &str) -> CliOutput {
        self.cli_as(ADMIN, arguments)
    }

    /// Returns the JSON answer of a command that must succeed.
    #[track_caller]
    pub(crate) fn json(&self, arguments: &str) -> Value {
        self.cli(&format!("{arguments} -o json")).exits(0).json()
    }

    /// Waits until a command's JSON answer has the `expected` value at `pointer`, and returns that answer.
    #[track_caller]
    pub(crate) fn wait_field(
        &self,
        arguments: &str,
        pointer: &str,
        expected: impl Into<Value>,
    ) -> Value {
        let expected = expected.into();
        wait_for(&format!("{pointer} to be {expected}"), TIMEOUT, || {
            let output = self.cli(&format!("{arguments} -o json"));
            let answer: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
            (answer.pointer(pointer) == Some(&expected))
                .then_some(answer)
                .ok_or_else(|| output.to_string())
        })
    }

    /// Waits until a run has succeeded.
    #[track_caller]
    pub(crate) fn wait_succeeded(&self, run: &str) {
        let seconds = scaled_timeout(TIMEOUT).as_secs();
        self.cli(&format!("watch {run} --wait-for succeeded --timeout {seconds}s")).exits(0);
    }

    /// Returns the body of an HTTP route of the coordinator.
    pub(crate) fn https_get(&self, path: &str) -> String {
        self.https_request("GET", path, "")
    }

    /// Sends JSON to an HTTP route of the coordinator, and returns the response's body.
    pub(crate) fn https_request(&self, method: &str, path: &str, json: &str) -> String {
        let mut roots = rustls::RootCertStore::empty();
        let ca = CertificateDer::from_pem_file(self.path("ca.pem")).expect("a certificate");
        roots.add(ca).expect("a CA");
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("TLS versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = "127.0.0.1".try_into().expect("an address");
        let tls = rustls::ClientConnection::new(Arc::new(config), name).expect("a TLS client");
        let tcp = TcpStream::connect(&self.address).expect("the coordinator listens");
        tcp.set_read_timeout(Some(scaled_timeout(TIMEOUT))).expect("a timeout");
        let mut stream = rustls::StreamOwned::new(tls, tcp);

        // HTTP/1.0 has no chunked encoding, so the body is all that follows the header.
        let (host, token) = (&self.address, self.read(ADMIN));
        let header = format!("host: {host}\r\nauthorization: Bearer {}", token.trim());
        let content = format!("content-type: application/json\r\ncontent-length: {}", json.len());
        write!(stream, "{method} {path} HTTP/1.0\r\n{header}\r\n{content}\r\n\r\n{json}")
            .expect("the request is sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        let (header, body) = response.split_once("\r\n\r\n").expect("a header");
        assert_eq!(header.split(' ').nth(1), Some("200"), "{method} {path}: {response}");
        body.to_owned()
    }
}

/// The token files in `stored.tar.gz`. Alice is a submitter in the project `default`.
pub(crate) const ADMIN: &str = "server/admin.token";
pub(crate) const ALICE: &str = "alice.token";

impl Drop for RecordedCluster {
    fn drop(&mut self) {
        for daemon in &mut self.daemons {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
        if std::thread::panicking() {
            for name in ["server.log", "restored.log", "agent.log"] {
                if let Ok(log) = fs_err::read_to_string(self.path(name)) {
                    eprintln!("--- {name} of {}\n{log}", self.release.version);
                }
            }
        }
    }
}
