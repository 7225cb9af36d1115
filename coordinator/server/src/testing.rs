//! A test coordinator with real consensus, a real store and the routes, but no listener.

mod deployments;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use axum::body::Body;
use axum::http::{Request, Response};
use http_body_util::BodyExt as _;
use runyard_blobs::BlobStore;
use runyard_ci::repositories::access::RepositoryAccess;
use runyard_consensus::{BootstrapConfig, ClusterId, OsDisk, PeerId, RaftConfig};
use runyard_encryption::EncryptionKey;
use runyard_history::archive::write::append;
use runyard_history::curves::SummaryCache;
use runyard_history::read_model::store::ReadModel;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_pki::authority::CaSet;
use runyard_pki::identity::ClusterIdentity;
use runyard_pki::keyring::EncryptionKeyStore;
use runyard_proto::v1;
use runyard_proto::v1::runs_server::Runs as _;
use runyard_replication::{
    ArchiveRecord, PublishedState, RaftStateMachine, ReplicatedState, encode_state,
};
use runyard_requests::admission::AdmissionControl;
use runyard_requests::audit::AuditLog;
use runyard_requests::auth::authorization::{AuthzContext, AuthzScope};
use runyard_state::entity::{Archive, Role, TokenKind};
use runyard_state::{ArchiveRuns, Command, CreateToken, RevokeToken, State};
use runyard_transport::ca::Ca;
use runyard_transport::token::UserToken;
use runyard_types::{ProjectName, RunName};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

pub(crate) use self::deployments::{change_deployment, gateway_report, serving_fixture};
use crate::api::runs::RunsService;
use crate::cluster::blob_migration::BlobMigration;
use crate::context::ServerContext;
use crate::web;

/// The address that the test cluster advertises.
pub(crate) const HOST: &str = "gpu.example:7443";

pub(crate) const PIPELINE: &str =
    "version: 1\nname: digits\nstages:\n  train:\n    run: echo train\n";

#[derive(Debug)]
pub(crate) struct TestServer {
    pub(crate) ctx: ServerContext,
    pub(crate) token: String,
    token_id: String,
    _dir: tempfile::TempDir,
}

impl TestServer {
    pub(crate) async fn new() -> Self {
        Self::with(coordinator(vec![PeerId(1)]).await).await
    }

    /// Starts a coordinator from `state`. The blobs that it references must be in `blobs` under
    /// `dir`.
    pub(crate) async fn start_with_state(state: State, dir: tempfile::TempDir) -> Self {
        Self::with(coordinator_in(dir, vec![PeerId(1)], Some(state)).await).await
    }

    async fn with((ctx, dir): (ServerContext, tempfile::TempDir)) -> Self {
        let token = UserToken::generate();
        let stage =
            Self { ctx, token: token.expose(), token_id: token.id.as_str().to_owned(), _dir: dir };
        stage
            .propose(Command::CreateToken(CreateToken {
                id: stage.token_id.clone(),
                kind: TokenKind::User,
                name: "ada".to_owned(),
                hash: token.hash(),
                ttl: None,
                principal: "test".to_owned(),
            }))
            .await;
        stage
    }

    /// Proposes `command`, retrying until there is a leader.
    pub(crate) async fn propose(&self, command: Command) {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
        loop {
            match self.ctx.replicated.propose(command.clone()).await {
                Ok(_) => return,
                Err(error) => assert!(tokio::time::Instant::now() < deadline, "{error:?}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Moves `runs` of the default project into its empty archive, as the records `parts` written
    /// at `at_ms`.
    pub(crate) async fn archive(&self, runs: &[RunName], parts: Vec<ArchiveRecord>, at_ms: u64) {
        let project = ProjectName::default_project();
        let written = append(&self.ctx.store, &project, &Archive::default(), parts, at_ms);
        let written = written.expect("written");
        let view = self.ctx.replicated.linearizable_view().await.expect("it leads");
        let archive = ArchiveRuns {
            copied_digest: view.state.archived_runs_digest(&project, runs),
            project,
            runs: runs.to_vec(),
            events_to: (0, 0),
            from: 0,
            to: written.end,
            manifest: written.manifest,
            replicas: Vec::new(),
            base_manifest: None,
        };
        self.propose(Command::ArchiveRuns(archive)).await;
    }

    /// Changes the state, and waits until the previous version has been dropped.
    pub(crate) async fn wait_for_old_state_dropped(&self) {
        let before = Arc::downgrade(&self.ctx.replicated.local_view().state);
        self.submit("a change").await;
        let let_go = async {
            while before.strong_count() > 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(20), let_go).await;
        waited.expect("an old state is kept in memory, with all that has left it since");
    }

    /// Returns the authorization context of the test token as a viewer.
    pub(crate) fn pass(&self) -> AuthzContext {
        AuthzContext {
            token_id: self.token_id.clone(),
            role: Some(Role::Viewer),
            scope: AuthzScope::AllProjects,
        }
    }

    pub(crate) async fn revoke(&self) {
        let command = RevokeToken { id: self.token_id.clone(), principal: "test".to_owned() };
        self.propose(Command::RevokeToken(command)).await;
    }

    /// Submits a run whose git commit has this subject, and returns its name.
    pub(crate) async fn submit(&self, subject: &str) -> String {
        let request = v1::SubmitRequest {
            idempotency_key: ulid::Ulid::generate().to_string(),
            pipeline: PIPELINE.to_owned(),
            git: Some(v1::Git { subject: subject.to_owned(), ..v1::Git::default() }),
            ..v1::SubmitRequest::default()
        };
        RunsService::new(self.ctx.clone())
            .submit(self.request(request))
            .await
            .expect("it is accepted")
            .into_inner()
            .run
    }

    /// Builds a gRPC request with the test token.
    pub(crate) fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        let value = format!("Bearer {}", self.token).parse().expect("a value");
        request.metadata_mut().insert("authorization", value);
        request
    }

    pub(crate) async fn send(&self, request: Request<Body>) -> Response<Body> {
        web::router(&self.ctx, axum::Router::new()).oneshot(request).await.expect("it answers")
    }

    /// Sends a GET request with the test token, as `curl` would.
    pub(crate) async fn get(&self, path: &str) -> TestResponse {
        let request = Request::get(path)
            .header("host", HOST)
            .header("authorization", format!("Bearer {}", self.token));
        TestResponse::of(self.send(request.body(Body::empty()).expect("a request")).await).await
    }
}

/// Starts coordinator 1 of `voters`, and returns its context and directory. If there are other
/// voters, no leader is ever elected.
pub(crate) async fn coordinator(voters: Vec<PeerId>) -> (ServerContext, tempfile::TempDir) {
    coordinator_in(tempfile::tempdir().expect("a folder"), voters, None).await
}

async fn coordinator_in(
    dir: tempfile::TempDir,
    voters: Vec<PeerId>,
    state: Option<State>,
) -> (ServerContext, tempfile::TempDir) {
    let raft: PathBuf = dir.path().join("raft");
    let (group, peer) = (ClusterId(7), PeerId(1));
    let founding =
        BootstrapConfig { cluster_id: group, peer, generation: 1, voters, segment_bytes: 1 << 20 };
    let initialized = match state.map(encode_state) {
        None => runyard_consensus::init(&raft, &OsDisk, &founding),
        Some(state) => runyard_consensus::init_from_snapshot(&raft, &OsDisk, &founding, &state),
    };
    initialized.expect("a group");
    let published = PublishedState::new();
    let machine = RaftStateMachine::new(Arc::clone(&published));
    let handle = tokio::task::spawn_blocking(move || {
        let handle =
            runyard_consensus::start(RaftConfig::new(raft, group, peer), Arc::new(OsDisk), machine)
                .expect("it starts");
        assert!(handle.wait_ready(Duration::from_secs(30)), "it is ready");
        handle
    });
    let replicated = ReplicatedState::new(handle.await.expect("no panic"), published);
    let group = Arc::new(ClusterIdentity {
        authorities: ArcSwap::from_pointee(CaSet::single(
            Ca::create("test", SystemTime::now()).expect("a CA"),
        )),
        key_store: EncryptionKeyStore::new(
            EncryptionKey::generate().expect("random bytes"),
            dir.path().to_owned(),
        ),
        cluster_id: "test".to_owned(),
        peer_id: 1,
        generation: 1,
        addresses: vec![HOST.to_owned()],
        web_url: format!("https://{HOST}/"),
        executable: PathBuf::from("/bin/false"),
        started_ms: 1,
        certificates: Default::default(),
    });
    let store = Arc::new(BlobStore::open(dir.path().join("blobs")).expect("a store"));
    let ctx = ServerContext {
        tracking: crate::tracking::open(&replicated, &store),
        replicated,
        soft_state: Arc::new(LeaderSoftState::new()),
        store,
        log_tails: Arc::default(),
        check_reports: Arc::default(),
        cache_reports: Arc::default(),
        exec_tunnels: Arc::default(),
        fingerprint_lookups: Arc::default(),
        login_codes: Arc::default(),
        connectivity: Arc::default(),
        capture_writer: Arc::default(),
        read_model: Arc::new(ReadModel::open(&dir.path().join("read-model"))),
        metric_summaries: Arc::new(SummaryCache::new(dir.path().join("metric-summaries"))),
        gated_metrics: Arc::default(),
        repositories: Arc::default(),
        repository_access: Arc::new(RepositoryAccess::new(
            dir.path().join("repositories"),
            Arc::clone(&group),
        )),
        identity: group,
        commit: "",
        audit: Arc::new(AuditLog::open(dir.path().join("audit")).expect("a thread")),
        admission: Arc::new(AdmissionControl::for_memory_limit(u64::MAX)),
        disks: Arc::default(),
        auth_failures: Arc::default(),
        counters: Arc::default(),
        blob_migration: Arc::new(BlobMigration::new(
            dir.path().to_owned(),
            "127.0.0.1:0".parse().expect("an address"),
            CancellationToken::new(),
        )),
        peer_transport: None,
    };
    (ctx, dir)
}

/// A fully buffered HTTP response.
#[derive(Debug)]
pub(crate) struct TestResponse {
    pub(crate) status: u16,
    pub(crate) headers: axum::http::HeaderMap,
    pub(crate) text: String,
}

impl TestResponse {
    pub(crate) async fn of(response: Response<Body>) -> Self {
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.expect("a body").to_bytes();
        let text = String::from_utf8(bytes.to_vec()).expect("text");
        Self { status: parts.status.as_u16(), headers: parts.headers, text }
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().expect("text"))
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        assert_eq!(self.header("content-type"), "application/json", "{}", self.text);
        serde_json::from_str(&self.text).expect("JSON")
    }
}
