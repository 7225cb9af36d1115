//! Baseline: a three-member etcd cluster on this host, with default settings, accessed through its
//! JSON gateway.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::TestNetwork;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::BenchError;
use crate::baselines::EtcdKv;
use crate::stats::skipped;

/// After this timeout the client tries the next member, sooner than etcd's own clients do.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(300);
const MEMBERS: usize = 3;
/// Timeout for a member to start serving.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// File name of the members' server certificate.
const CERTIFICATE: &str = "certificate.pem";
const KEY_FILE: &str = "key.pem";

/// Request body that reads the test key.
const KEY: &str = r#"{"key":"a2V5"}"#;

/// A running etcd cluster; killed on drop.
#[derive(Debug)]
pub(crate) struct EtcdCluster {
    members: Vec<Option<Child>>,
    ports: Vec<EtcdPorts>,
    /// The PEM certificate that members present to clients; `None` disables TLS.
    certificate: Option<String>,
    program: std::path::PathBuf,
    dir: tempfile::TempDir,
}

/// Listen addresses of a member.
#[derive(Debug, Clone, Copy)]
struct EtcdPorts {
    clients: SocketAddr,
    members: SocketAddr,
    /// Address for TLS clients, if TLS is enabled.
    encrypted: SocketAddr,
}

/// A client that writes a single key.
#[derive(Debug, Clone)]
pub(crate) struct EtcdWriter(Vec<SocketAddr>);

impl EtcdWriter {
    /// Writes the key through `member`. Returns whether the write was acknowledged.
    pub(crate) async fn put(&self, member: usize) -> bool {
        let body = r#"{"key":"a2V5","value":"dmFsdWU="}"#;
        ask(self.0[member % self.0.len()], "/v3/kv/put", body).await.is_some()
    }
}

async fn ask(address: SocketAddr, path: &str, body: &str) -> Option<Value> {
    let call = async {
        let mut stream = TcpStream::connect(address).await.ok()?;
        stream.set_nodelay(true).ok()?;
        let length = body.len();
        let request = format!(
            "POST {path} HTTP/1.0\r\nhost: etcd\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        let is_good = head.split_whitespace().nth(1) == Some("200");
        serde_json::from_str(body).ok().filter(|_| is_good)
    };
    timeout(REQUEST_TIMEOUT, call).await.ok()?
}

/// Generates a loopback certificate and its key in `dir`.
fn certificate(dir: &Path) -> Result<String, BenchError> {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    fs_err::write(dir.join(KEY_FILE), made.signing_key.serialize_pem())?;
    fs_err::write(dir.join(CERTIFICATE), made.cert.pem())?;
    Ok(made.cert.pem())
}

impl EtcdCluster {
    /// Starts the cluster on loopback and waits for a leader. Prints a notice and returns `None` if
    /// etcd is not installed.
    pub(crate) fn start(program: &Path, encrypted: bool) -> Result<Option<Self>, BenchError> {
        // Bind all listeners at once so that the ports differ.
        let held: Vec<TcpListener> =
            (0..3 * MEMBERS).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
        let free: Vec<SocketAddr> =
            held.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?;
        drop(held);
        let ports =
            |of: &[SocketAddr]| EtcdPorts { clients: of[0], members: of[1], encrypted: of[2] };
        let ports = free.chunks(3).map(ports).collect();
        Self::start_at(program, ports, encrypted, |etcd, member| etcd.begin(member))
    }

    /// Starts the cluster with each member on its own [host](Self::host), at the addresses in
    /// `hosts`.
    pub(crate) fn start_on(
        program: &Path,
        hosts: &[IpAddr],
        network: &TestNetwork,
    ) -> Result<Option<Self>, BenchError> {
        let at = |host: &IpAddr| {
            let [clients, members, encrypted] =
                [2379, 2380, 2381].map(|port| SocketAddr::new(*host, port));
            EtcdPorts { clients, members, encrypted }
        };
        Self::start_at(program, hosts.iter().map(at).collect(), false, |etcd, member| {
            network.on(&Self::host(member), || etcd.begin(member))
        })
    }

    /// The name of a member's host.
    pub(crate) fn host(member: usize) -> String {
        format!("m{member}")
    }

    /// Creates a host for each member and returns their addresses.
    pub(crate) fn hosts(network: &mut TestNetwork) -> Vec<IpAddr> {
        (0..MEMBERS).map(|member| network.plug_in(&Self::host(member))).collect()
    }

    fn start_at(
        program: &Path,
        ports: Vec<EtcdPorts>,
        encrypted: bool,
        begin: impl Fn(&mut Self, usize) -> Result<(), BenchError>,
    ) -> Result<Option<Self>, BenchError> {
        let version = Command::new(program).arg("--version").stderr(Stdio::null()).output();
        if let Err(error) = version {
            let why = format!("{}: {error} (Debian's `etcd-server`, or --etcd)", program.display());
            skipped("etcd", &why);
            return Ok(None);
        }
        // Same location as the Runyard cluster's data.
        let dir = tempfile::Builder::new().prefix("runyard-bench-etcd-").tempdir()?;
        let certificate = encrypted.then(|| certificate(dir.path())).transpose()?;
        let members = (0..MEMBERS).map(|_| None).collect();
        let mut etcd = Self { members, ports, certificate, program: program.to_owned(), dir };
        for member in 0..MEMBERS {
            begin(&mut etcd, member)?;
        }
        etcd.leader(READY_TIMEOUT)?;
        Ok(Some(etcd))
    }

    /// Starts a member that is down.
    pub(crate) fn begin(&mut self, member: usize) -> Result<(), BenchError> {
        if let Some(mut child) = self.members[member].take() {
            child.wait()?;
        }
        let EtcdPorts { clients, members, encrypted } = self.ports[member];
        let (mut clients, mut scheme, mut tls) = (format!("http://{clients}"), "http", Vec::new());
        if self.certificate.is_some() {
            (clients, scheme) = (format!("{clients},https://{encrypted}"), "https");
            let file = |name| self.dir.path().join(name).into_os_string();
            tls.extend([
                "--cert-file".into(),
                file(CERTIFICATE),
                "--key-file".into(),
                file(KEY_FILE),
            ]);
            tls.push("--peer-auto-tls".into());
        }
        let all = self.ports.iter().enumerate();
        let all: Vec<String> =
            all.map(|(n, ports)| format!("m{n}={scheme}://{}", ports.members)).collect();
        let peers = format!("{scheme}://{members}");
        let log = self.dir.path().join(format!("m{member}.log"));
        let log = std::fs::File::options().create(true).append(true).open(log)?;
        let child = Command::new(&self.program)
            .args(["--name", &format!("m{member}"), "--log-level", "error", "--data-dir"])
            .arg(self.dir.path().join(format!("m{member}")))
            .args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients])
            .args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers])
            .args(["--initial-cluster", &all.join(","), "--initial-cluster-state", "new"])
            .args(tls)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()?;
        self.members[member] = Some(child);
        Ok(())
    }

    /// Sends a signal to a member.
    pub(crate) fn signal(&self, member: usize, signal: Signal) -> Result<(), BenchError> {
        let child = self.members[member].as_ref().ok_or("the member is down")?;
        Ok(kill(Pid::from_raw(i32::try_from(child.id())?), signal)?)
    }

    /// Kills and restarts a follower. Returns the time until it serves a linearizable read.
    pub(crate) fn restart(&mut self) -> Result<Duration, BenchError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let member = (self.leader(READY_TIMEOUT)? + 1) % MEMBERS;
        self.signal(member, Signal::SIGKILL)?;
        if let Some(child) = &mut self.members[member] {
            child.wait()?;
        }
        let begun = Instant::now();
        self.begin(member)?;
        while runtime.block_on(ask(self.address(member), "/v3/kv/range", KEY)).is_none() {
            if begun.elapsed() > READY_TIMEOUT {
                return Err("the member of etcd does not answer again".into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(begun.elapsed())
    }

    /// Returns the client address of `member`, modulo the cluster size.
    pub(crate) fn address(&self, member: usize) -> SocketAddr {
        self.ports[member % MEMBERS].clients
    }

    /// Connects to `member`, modulo the cluster size.
    pub(crate) async fn connect(&self, member: usize) -> Result<EtcdKv, BenchError> {
        match &self.certificate {
            None => EtcdKv::connect(self.address(member), None).await,
            Some(pem) => EtcdKv::connect(self.ports[member % MEMBERS].encrypted, Some(pem)).await,
        }
    }

    /// Returns the process IDs of the running members.
    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        self.members.iter().flatten().map(Child::id)
    }

    pub(crate) fn writer(&self) -> EtcdWriter {
        EtcdWriter(self.ports.iter().map(|ports| ports.clients).collect())
    }

    /// Returns the index of the leader, waiting up to `patience` for one.
    pub(crate) fn leader(&self, patience: Duration) -> Result<usize, BenchError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let give_up = Instant::now() + patience;
        while Instant::now() < give_up {
            for (member, ports) in self.ports.iter().enumerate() {
                let asked = ask(ports.clients, "/v3/maintenance/status", "{}");
                let Some(status) = runtime.block_on(asked) else { continue };
                if status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
                {
                    return Ok(member);
                }
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Err("etcd has no leader".into())
    }
}

impl Drop for EtcdCluster {
    fn drop(&mut self) {
        for child in self.members.iter_mut().flatten() {
            // The member may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
