//! A test coordinator with real consensus, a real store and the routes, but no listener.

mod audit_log;
pub(crate) mod listening;

use std::sync::Arc;

use axum::body::Body;
use axum::http::{Request, Response};
use http_body_util::BodyExt as _;
use runyard_ci::repositories::access::RepositoryAccess;
use runyard_cluster::blob_migration_state::BlobMigration;
use runyard_consensus::PeerId;
use runyard_history::curves::SummaryCache;
use runyard_history::read_model::store::ReadModel;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_proto::v1;
use runyard_proto::v1::runs_server::Runs as _;
use runyard_requests::admission::AdmissionControl;
use runyard_requests::audit::AuditLog;
use runyard_requests::auth::authorization::{AuthzContext, AuthzScope};
use runyard_state::entity::{Role, TokenKind};
use runyard_state::{Command, CreateToken, RevokeToken, State};
pub(crate) use runyard_test_peer::HOST;
use runyard_test_peer::{BarePeer, PeerHandles};
use runyard_transport::token::UserToken;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use crate::api::runs::RunsService;
use crate::context::ServerContext;
use crate::web;

pub(crate) const PIPELINE: &str =
    "version: 3\nname: digits\nstages:\n  train:\n    run: echo train\n";

#[derive(Debug)]
pub(crate) struct TestServer {
    pub(crate) ctx: ServerContext,
    pub(crate) token: String,
    token_id: String,
    pub(crate) peer: BarePeer,
}

impl TestServer {
    pub(crate) async fn new() -> Self {
        Self::with(BarePeer::new().await).await
    }

    /// Starts a coordinator from `state`. The blobs that it references must be in `blobs` under
    /// `dir`.
    pub(crate) async fn start_with_state(state: State, dir: tempfile::TempDir) -> Self {
        Self::with(BarePeer::start_with_state(state, dir).await).await
    }

    async fn with(peer: BarePeer) -> Self {
        let ctx = server_context(peer.ctx.clone());
        let token = UserToken::generate();
        let stage =
            Self { ctx, token: token.expose(), token_id: token.id.as_str().to_owned(), peer };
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

    pub(crate) async fn propose(&self, command: Command) {
        self.peer.propose(command).await;
    }

    /// Returns the authorization context of the test token as a viewer.
    pub(crate) fn pass(&self) -> AuthzContext {
        AuthzContext {
            token_id: self.token_id.clone(),
            session: None,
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

/// Starts only coordinator 1 of `voters`, so that no leader is elected. Returns its context and
/// directory.
pub(crate) async fn coordinator(voters: Vec<PeerId>) -> (ServerContext, tempfile::TempDir) {
    let (handles, dir) = BarePeer::without_leader(voters).await;
    (server_context(handles), dir)
}

fn server_context(PeerHandles { replicated, store, identity, dir }: PeerHandles) -> ServerContext {
    ServerContext {
        tracking: runyard_mlflow::tracking::open(&replicated, &store),
        replicated,
        soft_state: Arc::new(LeaderSoftState::new()),
        store,
        updates: Default::default(),
        log_tails: Arc::default(),
        check_reports: Arc::default(),
        cache_reports: Arc::default(),
        exec_tunnels: Arc::default(),
        fingerprint_lookups: Arc::default(),
        login_codes: Arc::default(),
        connectivity: Arc::default(),
        capture_writer: Arc::default(),
        read_model: Arc::new(ReadModel::open(&dir.join("read-model"))),
        metric_summaries: Arc::new(SummaryCache::new(dir.join("metric-summaries"))),
        gated_metrics: Arc::default(),
        repositories: Arc::default(),
        repository_access: Arc::new(RepositoryAccess::new(
            dir.join("repositories"),
            Arc::clone(&identity),
        )),
        identity,
        commit: "",
        audit: Arc::new(AuditLog::open(dir.join("audit")).expect("a thread")),
        admission: Arc::new(AdmissionControl::for_memory_limit(u64::MAX)),
        disks: Arc::default(),
        auth_failures: Arc::default(),
        counters: Arc::default(),
        blob_migration: Arc::new(BlobMigration::new(
            dir,
            "127.0.0.1:0".parse().expect("an address"),
            CancellationToken::new(),
        )),
        peer_transport: None,
    }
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
