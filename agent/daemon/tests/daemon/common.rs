//! Test harness: a scripted coordinator that records what it receives, and agents run as processes.

mod environment;
mod fake;

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use runyard_blobs::segment::Segment;
use runyard_blobs::{BlobService, BlobStore};
use runyard_proto::agent::agent_server::AgentServer;
use runyard_proto::agent::enrol_server::EnrolServer;
use runyard_proto::agent::{Channel, DesiredWorker, Phase, WorkerReport, WorkerSpec};
use runyard_proto::v1::blobs_server::BlobsServer;
use runyard_testkit::{scaled_timeout, write_script};
use runyard_transport::ca::Ca;
use runyard_transport::token::JoinToken;
use runyard_transport::{Audience, limits, listen, task};
use runyard_types::{Digest, ProjectName};

pub(crate) use fake::{Fake, Heard};

/// A timeout long enough that only a real failure reaches it, on any machine.
pub(crate) const LONG: Duration = Duration::from_secs(120);

/// The binary that [`Group::agent`] runs.
pub(crate) const AGENT: &str = env!("CARGO_BIN_EXE_runyard-agent-test");

/// A cluster of one fake coordinator, with a temporary directory for agents.
pub(crate) struct Group {
    pub(crate) heard: Arc<Heard>,
    pub(crate) store: Arc<BlobStore>,
    pub(crate) token: JoinToken,
    pub(crate) ca: Arc<Ca>,
    pub(crate) address: String,
    pub(crate) folder: tempfile::TempDir,
}

impl Group {
    pub(crate) async fn start() -> Self {
        runyard_transport::install_crypto();
        let folder = visible_folder();
        let ca = Arc::new(Ca::create("test", SystemTime::now()).expect("a CA"));
        let identity = ca.issue_server(&["localhost".into()], SystemTime::now()).expect("issued");
        let store = Arc::new(BlobStore::open(folder.path().join("store")).expect("a store"));
        let token = JoinToken::generate(ca.pin());
        let any = "127.0.0.1:0".parse().expect("an address");
        let listener = listen(any, Audience::UsersAndAgents, &identity).await.expect("a port");
        let address = listener.local_addr().to_string();
        let heard = Arc::new(Heard::default());
        let fake = Fake {
            heard: heard.clone(),
            store: store.clone(),
            ca: ca.clone(),
            token: token.clone(),
            address: address.clone(),
        };
        let max = limits::MESSAGE_BYTES_MAX;
        let recorder = heard.clone();
        let blobs = BlobService::new(
            store.clone(),
            Arc::new(move |_, request, _, _| {
                recorder.record_blob_request(request);
                Ok(())
            }),
        );
        let server = limits::server_builder()
            .add_service(EnrolServer::new(fake.clone()).max_decoding_message_size(max))
            .add_service(AgentServer::new(fake).max_decoding_message_size(max))
            .add_service(BlobsServer::new(blobs).max_decoding_message_size(max))
            .serve_with_incoming(listener);
        drop(task::spawn("fake", server));
        Self { heard, store, token, ca, address, folder }
    }

    pub(crate) fn state_dir(&self, node: &str) -> PathBuf {
        self.folder.path().join(node)
    }

    /// Returns the directory that the agents allow for mounts. The test must create it.
    pub(crate) fn nas(&self) -> PathBuf {
        self.folder.path().join("nas")
    }

    /// Starts an agent process, which is killed when the returned value is dropped.
    pub(crate) fn agent(&self, node: &str) -> Agent {
        self.agent_by(node, Command::new(AGENT))
    }

    /// Like `agent`, but runs `command` with the agent's arguments appended.
    pub(crate) fn agent_by(&self, node: &str, mut command: Command) -> Agent {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.folder.path().join(format!("{node}.log")))
            .expect("a log");
        let child = command
            .arg(self.state_dir(node))
            .args([&self.address, node, "2", &self.token.expose()])
            .arg(self.nas())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("started");
        Agent { child }
    }

    /// Builds a worker of the run `digits-1` that executes a shell command.
    pub(crate) fn worker(&self, task: &str, command: &str) -> DesiredWorker {
        let task = format!("digits-1/{task}");
        DesiredWorker {
            project: "default".into(),
            key: format!("{task}.1:0"),
            spec: Some(WorkerSpec {
                run: "digits-1".into(),
                stage: "train".into(),
                attempt: format!("{task}.1"),
                task,
                nnodes: 1,
                command: command.into(),
                grace_ms: 500,
                collect_outputs: true,
                ..WorkerSpec::default()
            }),
            go: false,
            ..DesiredWorker::default()
        }
    }

    pub(crate) async fn wait<T>(&self, what: &str, mut look: impl FnMut(&Heard) -> Option<T>) -> T {
        let end = Instant::now() + scaled_timeout(LONG);
        let mut changed = self.heard.changed.subscribe();
        loop {
            changed.mark_unchanged();
            if let Some(found) = look(&self.heard) {
                return found;
            }
            assert!(Instant::now() < end, "waited in vain for {what}: {:#?}", self.heard.reports());
            // Some conditions are about files, whose changes are not signalled.
            let _ = tokio::time::timeout(Duration::from_millis(20), changed.changed()).await;
        }
    }

    /// Runs a trivial worker to its end. By then the agent has acted on all earlier desired sets.
    pub(crate) async fn run_marker(&self) {
        let marker = self.worker("marker", "true");
        self.heard.want(|set| set.workers.push(marker.clone())).await;
        self.released(&marker.key).await;
        self.heard.want(|set| set.workers.retain(|worker| worker.key != marker.key)).await;
    }

    /// Returns an agent command whose only engine is a fake podman. That creates the file
    /// `podman-called`, and hangs until the file `podman-responds` exists.
    pub(crate) fn agent_with_slow_podman(&self) -> Command {
        const PODMAN: &str = r#"#!/bin/sh
: >"$0-called"
while [ -e "$0" ] && [ ! -e "$0-responds" ]; do sleep 0.05; done
[ "$1" != info ] || echo "runyard:5.0.0 cgroupfs v2 $0-store false"
"#;
        let folder = self.folder.path();
        for (name, script) in [("podman", PODMAN), ("docker", "#!/bin/sh\nexit 1\n")] {
            write_script(&folder.join(name), script);
        }

        let path = std::env::var("PATH").expect("a PATH");
        let mut command = Command::new(AGENT);
        command.env("PATH", format!("{}:{path}", folder.display()));
        command.env_remove("RUNYARD_CONTAINER_ENGINE");
        command
    }

    /// Waits until a worker is released and returns its report.
    pub(crate) async fn released(&self, key: &str) -> WorkerReport {
        self.phase(key, Phase::Released).await
    }

    pub(crate) async fn phase(&self, key: &str, phase: Phase) -> WorkerReport {
        let found = |heard: &Heard| heard.report(key).filter(|one| one.phase >= phase as i32);
        self.wait(&format!("{key} to be {phase:?}"), found).await
    }

    /// Waits until a channel is completely sealed and returns its bytes, checking for gaps and
    /// overlaps.
    pub(crate) async fn sealed(&self, key: &str, channel: Channel) -> Vec<u8> {
        let complete = |heard: &Heard| heard.sealed(key, channel).filter(|one| one.complete);
        let sealed = self.wait(&format!("{key}'s {channel:?} to be sealed"), complete).await;
        let mut bytes = Vec::new();
        for digest in sealed.segments {
            let blob = self.store.get_blob(&project(), &digest).expect("it is stored");
            for record in Segment::open(blob).expect("a segment").records_from(bytes.len() as u64) {
                let record = record.expect("a record");
                assert_eq!(record.offset, bytes.len() as u64, "a gap or an overlap");
                assert_eq!(record.dropped_bytes, 0);
                bytes.extend_from_slice(&record.data);
            }
        }
        assert_eq!(bytes.len() as u64, sealed.to);
        bytes
    }

    /// Returns the paths and contents of the files in a published output.
    pub(crate) fn files(&self, root: &str) -> Vec<(String, Vec<u8>)> {
        let root = Digest::parse(root).expect("a digest");
        let tree = self.store.tree(&project(), root).expect("it is whole");
        let project = project();
        let source = self.store.chunk_source(&project);
        let read = |file: &runyard_blobs::TreeFile| {
            let bytes = runyard_blobs::tree::read_file(&source, file, 1 << 30).expect("readable");
            (file.path.to_string(), bytes)
        };
        tree.files.iter().map(read).collect()
    }
}

/// Creates a temporary directory that workers can also see. They have a private `/tmp` and
/// `/var/tmp`, and the build directory may be under either.
fn visible_folder() -> tempfile::TempDir {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache"));
    let candidates = [Some(PathBuf::from(env!("CARGO_TARGET_TMPDIR"))), cache, home];
    let common = ["/var/cache", "/var/lib", "/srv", "/opt"].map(|path| Some(PathBuf::from(path)));
    let hidden = |path: &PathBuf| path.starts_with("/tmp") || path.starts_with("/var/tmp");
    let made = candidates.into_iter().chain(common).flatten().find_map(|candidate| {
        std::fs::create_dir_all(&candidate).ok()?;
        let real = candidate.canonicalize().ok().filter(|real| !hidden(real))?;
        tempfile::Builder::new().prefix("runyard-test-").tempdir_in(real).ok()
    });
    made.expect("a folder outside /tmp and /var/tmp that can be written; set XDG_CACHE_HOME to one")
}

pub(crate) fn project() -> ProjectName {
    ProjectName::default_project()
}

/// An agent process, killed on drop.
pub(crate) struct Agent {
    pub(crate) child: Child,
}

impl Agent {
    /// Kills the agent with SIGKILL.
    pub(crate) fn kill(mut self) {
        self.child.kill().expect("killed");
        self.child.wait().expect("reaped");
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
