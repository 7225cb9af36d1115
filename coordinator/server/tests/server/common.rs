//! Test helpers: a real coordinator with a listener, and fake agents.
#![allow(dead_code, reason = "each test binary uses its part")]

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::enrol_client::EnrolClient;
use runyard_proto::agent::{
    DesiredSet, FromAgent, Hello, Inventory, JoinRequest, NodeHealth, Phase, Report, ToAgent,
    WorkerReport, from_agent, to_agent,
};
use runyard_proto::v1::fleet_client::FleetClient;
use runyard_proto::v1::runs_client::RunsClient;
use runyard_proto::v1::{
    AuditEntry, AuditRequest, CreateTokenRequest, Event, EventsRequest, GetNodeRequest,
    GetRunRequest, Node, SetUserRequest,
};
use runyard_server::{RunningServer, ServerConfig, init, start};
use runyard_testkit::scaled_timeout;
use runyard_transport::ca::Ca;
use runyard_transport::token::{JoinToken, UserToken};
use runyard_transport::{
    AgentIdentity, AgentKey, AuthInterceptor, ClusterTarget, TrustAnchor, certificate_from_pem,
};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

/// Test timeout, long enough for any machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) type Authed = InterceptedService<Channel, AuthInterceptor>;

/// A running test cluster with one coordinator.
pub(crate) struct Group {
    pub(crate) address: String,
    pub(crate) ca: Ca,
    pub(crate) admin: UserToken,
    dir: tempfile::TempDir,
    stop: CancellationToken,
    started: Option<RunningServer>,
}

impl Group {
    pub(crate) async fn start() -> Self {
        Self::start_as(false, |_| {}).await
    }

    /// Starts a coordinator after applying `change` to its directory.
    pub(crate) async fn start_after(change: impl FnOnce(&Path)) -> Self {
        Self::start_as(false, change).await
    }

    /// Starts a coordinator that other coordinators can join.
    pub(crate) async fn start_first() -> Self {
        Self::start_as(true, |_| {}).await
    }

    pub(crate) async fn start_as(is_peer: bool, change: impl FnOnce(&Path)) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let made = init(dir.path()).expect("init");
        change(dir.path());
        let stop = CancellationToken::new();
        let config = ServerConfig {
            dir: dir.path().to_owned(),
            listen: "127.0.0.1:0".parse().expect("an address"),
            hosts: vec!["127.0.0.1".into()],
            program: PathBuf::from("/bin/false"),
            memory_bytes: None,
            blobs: is_peer.then(|| dir.path().join("shared")),
            peer_listen: "127.0.0.1:0".parse().expect("an address"),
            node_timeouts: Default::default(),
            commit: "",
        };
        let started = start(config, stop.clone()).await.expect("starts");
        Self {
            address: started.address.to_string(),
            ca: ca(dir.path(), &made.ca_pem),
            admin: made.token.parse().expect("a token"),
            dir,
            stop,
            started: Some(started),
        }
    }

    /// Returns the coordinator's data directory.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        vec![self.address.clone()]
    }

    /// Returns a connection target without a client certificate.
    pub(crate) fn anybody(&self) -> ClusterTarget {
        let trust = TrustAnchor::Ca(self.ca.certificate().clone());
        ClusterTarget::for_user(&self.addresses(), trust).expect("a target")
    }

    pub(crate) fn fleet(&self, token: &UserToken) -> FleetClient<Authed> {
        FleetClient::with_interceptor(self.anybody().lazy_channel(), AuthInterceptor::new(token))
    }

    pub(crate) fn runs(&self, token: &UserToken) -> RunsClient<Authed> {
        RunsClient::with_interceptor(self.anybody().lazy_channel(), AuthInterceptor::new(token))
    }

    /// Grants a user a role in `project`, or in all projects if it is empty. The role `none`
    /// revokes it.
    pub(crate) async fn grant(&self, name: &str, role: &str, project: &str) {
        let (name, role, project) = (name.into(), role.into(), project.into());
        let request = SetUserRequest { project, name, role, disabled: None };
        self.fleet(&self.admin).set_user(request).await.expect("granted");
    }

    /// Creates a token of kind `agent` or `user`. A user is also granted the submitter role.
    pub(crate) async fn token(&self, kind: &str, name: &str, ttl_ms: u64) -> String {
        if kind == "user" {
            self.grant(name, "submitter", "").await;
        }
        let (kind, name) = (kind.into(), name.into());
        let request = CreateTokenRequest { kind, name, ttl_ms, ..Default::default() };
        let made = self.fleet(&self.admin).create_token(request).await.expect("a token");
        made.into_inner().token
    }

    /// Joins a node. Its certificate has the normal lifetime.
    pub(crate) async fn join(&self, node: &str) -> AgentIdentity {
        self.join_by(&self.token("agent", node, 0).await, node).await
    }

    /// Joins a node with the given join token.
    pub(crate) async fn join_by(&self, token: &str, node: &str) -> AgentIdentity {
        let token: JoinToken = token.parse().expect("a join token");
        let key = AgentKey::generate().expect("a key");
        let request = JoinRequest {
            token_id: token.id.as_str().into(),
            token_secret: token.secret.expose().into(),
            node: node.into(),
            csr_der: key.signing_request().expect("a request").into(),
            version: "test".into(),
        };
        let mut enrol = EnrolClient::new(self.anybody().lazy_channel());
        let joined = enrol.join(request).await.expect("joins").into_inner();
        let ca = self.ca.certificate().clone();
        key.with_certificate(joined.certificate_der.to_vec().into(), ca).expect("it fits")
    }

    /// Returns `identity` with a new certificate from the cluster's CA, issued at `now` for
    /// `lifetime`.
    pub(crate) fn certificate(
        &self,
        identity: &AgentIdentity,
        now: SystemTime,
        lifetime: Duration,
    ) -> AgentIdentity {
        let request = identity.signing_request().expect("a request");
        let signed = self.ca.sign_agent_with_lifetime(&request, identity.node(), now, lifetime);
        identity.with_certificate(signed.expect("signed").certificate).expect("it fits")
    }

    pub(crate) fn agent(&self, identity: &AgentIdentity) -> AgentClient<Channel> {
        AgentClient::new(
            ClusterTarget::for_agent(&self.addresses(), identity).expect("a target").lazy_channel(),
        )
    }

    pub(crate) async fn node(&self, name: &str) -> Node {
        let request = GetNodeRequest { name: name.into() };
        self.fleet(&self.admin).get_node(request).await.expect("the node").into_inner()
    }

    pub(crate) async fn run_state(&self, name: &str) -> String {
        let request = GetRunRequest { project: String::new(), run: name.into() };
        self.runs(&self.admin).get(request).await.expect("the run").into_inner().state
    }

    /// Returns all events about `subject` so far.
    pub(crate) async fn events(&self, subject: &str) -> Vec<Event> {
        let request = EventsRequest { subject: subject.into(), ..EventsRequest::default() };
        let stream = self.runs(&self.admin).events(request).await.expect("events").into_inner();
        stream.map(|event| event.expect("an event")).collect().await
    }

    /// Returns the audit entries that match `request`.
    pub(crate) async fn noted(&self, request: AuditRequest) -> Vec<AuditEntry> {
        let stream = self.fleet(&self.admin).audit(request).await.expect("the audit").into_inner();
        stream.map(|entry| entry.expect("an entry")).collect().await
    }

    pub(crate) async fn stop(mut self) {
        self.stop.cancel();
        if let Some(started) = self.started.take() {
            started.wait().await.expect("stops");
        }
        drop(self.dir);
    }
}

/// Loads the cluster's CA from the coordinator's directory.
fn ca(dir: &Path, pem: &str) -> Ca {
    let key = std::fs::read_to_string(dir.join("ca.key")).expect("the key");
    let key: Vec<u8> = (0..key.trim().len() / 2)
        .map(|n| u8::from_str_radix(&key[2 * n..2 * n + 2], 16).expect("hex"))
        .collect();
    Ca::from_der(&certificate_from_pem(pem).expect("pem"), &key).expect("usable")
}

/// Returns the hello of a node with four CPUs.
pub(crate) fn hello(node: &str, nonce: u64, counter: u64) -> Hello {
    Hello {
        node: node.into(),
        boot_id: format!("boot-{nonce}"),
        process_nonce: nonce,
        session_counter: counter,
        inventory: Some(Inventory {
            cpu_milli: 4_000,
            memory_bytes: 8 << 30,
            address: "127.0.0.1".into(),
            ..Inventory::default()
        }),
        version: "test".into(),
        protocol: 1,
        pipeline_version: 2,
        ..Hello::default()
    }
}

/// A fake agent's open session.
pub(crate) struct Session {
    pub(crate) id: String,
    send: mpsc::Sender<FromAgent>,
    receive: tonic::Streaming<ToAgent>,
}

impl Session {
    pub(crate) async fn open(
        mut client: AgentClient<Channel>,
        hello: Hello,
    ) -> Result<Self, Status> {
        let (send, outgoing) = mpsc::channel(16);
        let first = FromAgent { message: Some(from_agent::Message::Hello(hello)) };
        send.send(first).await.expect("room");
        let mut receive = client.session(ReceiverStream::new(outgoing)).await?.into_inner();
        let first = receive.next().await.expect("a welcome")?;
        let Some(to_agent::Message::Welcome(welcome)) = first.message else {
            panic!("a welcome comes first");
        };
        assert!(welcome.accepts_repeated_hello);
        Ok(Self { id: welcome.session, send, receive })
    }

    /// Waits for the next desired set that satisfies `want`.
    pub(crate) async fn desired(&mut self, want: impl Fn(&DesiredSet) -> bool) -> DesiredSet {
        let wait = async {
            while let Some(message) = self.receive.next().await {
                if let Some(to_agent::Message::Desired(set)) = message.expect("a message").message
                    && want(&set)
                {
                    return set;
                }
            }
            panic!("the session ended");
        };
        tokio::time::timeout(scaled_timeout(DEADLINE), wait).await.expect("no such set came")
    }

    /// Waits for the coordinator to end the session, and returns its error status, if any.
    pub(crate) async fn ended(&mut self) -> Option<Status> {
        let wait = async {
            loop {
                match self.receive.next().await {
                    Some(Ok(_)) => {}
                    Some(Err(status)) => return Some(status),
                    None => return None,
                }
            }
        };
        tokio::time::timeout(scaled_timeout(DEADLINE), wait).await.expect("it never ended")
    }

    pub(crate) async fn report(&self, worker: WorkerReport) {
        self.report_all(vec![worker]).await;
    }

    pub(crate) async fn report_all(&self, workers: Vec<WorkerReport>) {
        self.send_report(Report { workers, ..Report::default() }).await;
    }

    pub(crate) async fn health(&self, health: NodeHealth) {
        self.send_report(Report { health: Some(health), ..Report::default() }).await;
    }

    pub(crate) async fn repeat_hello(&self, hello: Hello) {
        let message = FromAgent { message: Some(from_agent::Message::Hello(hello)) };
        self.send.send(message).await.expect("sent");
    }

    async fn send_report(&self, report: Report) {
        let message = FromAgent { message: Some(from_agent::Message::Report(report)) };
        self.send.send(message).await.expect("sent");
    }
}

/// Returns a minimal worker report.
pub(crate) fn report(key: &str, phase: Phase) -> WorkerReport {
    WorkerReport {
        project: "default".into(),
        key: key.into(),
        phase: phase.into(),
        ..WorkerReport::default()
    }
}
