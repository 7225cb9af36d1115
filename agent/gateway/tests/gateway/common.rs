//! Shared helpers for the gateway tests: small backends, a client and routes.

pub(crate) mod holding;

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use runyard_gateway::{
    Gateway, GatewayOptions, ReadinessProbe, Replica, RevisionReport, Route, RouteRevision,
};
use runyard_testkit::{scaled_timeout, wait_for_async, within};
use runyard_transport::task;
use runyard_types::{DeploymentName, ProjectName, TaskKey};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub(crate) type Body = UnsyncBoxBody<Bytes, Infallible>;
/// Timeout for anything that a test waits for. A passing test needs far less.
pub(crate) const SOON: Duration = Duration::from_secs(60);

pub(crate) fn text(text: impl Into<Bytes>) -> Body {
    Full::new(text.into()).boxed_unsync()
}

pub(crate) fn with_status(status: u16, body: &str) -> Response<Body> {
    let mut answer = Response::new(text(body.to_owned()));
    *answer.status_mut() = StatusCode::from_u16(status).expect("a status");
    answer
}

/// A fake replica that listens on a local port.
pub(crate) struct Backend {
    pub(crate) address: SocketAddr,
    /// Number of requests to any path other than `/ready`.
    pub(crate) requests: Arc<AtomicU64>,
    stop: CancellationToken,
}

impl Backend {
    /// Starts a backend that calls `answer` with each request and its number, starting at 1.
    /// `/ready` always returns 200.
    pub(crate) async fn start<F, A>(answer: F) -> Self
    where
        F: Fn(u64, Request<Incoming>) -> A + Send + Sync + 'static,
        A: Future<Output = Response<Body>> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let stop = CancellationToken::new();
        let requests = Arc::new(AtomicU64::new(0));
        let (answer, counted, stopped) = (Arc::new(answer), Arc::clone(&requests), stop.clone());
        task::spawn("backend", async move {
            loop {
                let (stream, _) = tokio::select! {
                    accepted = listener.accept() => accepted.expect("a connection"),
                    () = stopped.cancelled() => return,
                };
                stream.set_nodelay(true).expect("a TCP stream");
                let (answer, counted) = (Arc::clone(&answer), Arc::clone(&counted));
                let service = service_fn(move |request: Request<Incoming>| {
                    let (answer, counted) = (Arc::clone(&answer), Arc::clone(&counted));
                    async move {
                        if request.uri().path() == "/ready" {
                            return Ok::<_, Infallible>(with_status(200, "ready"));
                        }
                        let number = counted.fetch_add(1, Ordering::Relaxed) + 1;
                        Ok(answer(number, request).await)
                    }
                });
                let stopped = stopped.clone();
                task::spawn("backend connection", async move {
                    let builder = auto::Builder::new(TokioExecutor::new());
                    let serving =
                        builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
                    tokio::select! {
                        _ = serving => {}
                        () = stopped.cancelled() => {}
                    }
                });
            }
        });
        Self { address, requests, stop }
    }

    /// Starts a backend that always returns 200 with the body `says`.
    pub(crate) async fn saying(says: &'static str) -> Self {
        Self::start(move |_, _| async move { with_status(200, says) }).await
    }

    /// Starts a backend that returns the path and these request headers, with `-` for a missing one.
    pub(crate) async fn showing(names: &'static [&'static str]) -> Self {
        Self::start(move |_, request| async move {
            let (head, body) = request.into_parts();
            body.collect().await.expect("a whole body");
            let value =
                |name: &&str| head.headers.get(*name).map_or("-", |v| v.to_str().expect("text"));
            let values: Vec<&str> = names.iter().map(value).collect();
            with_status(200, &format!("{} {}", head.uri, values.join(" ")))
        })
        .await
    }

    /// Simulates `kill -9`: open connections break and new ones are refused.
    pub(crate) fn kill(&self) {
        self.stop.cancel();
    }

    /// Waits until a killed backend has closed its sockets, and this runtime has seen that.
    pub(crate) async fn until_closed(&self) {
        // The listener and every connection hold the counter.
        holding::wait_for("the backend to close", || Arc::strong_count(&self.requests) == 1).await;
        // A task that yields continues only after the runtime has polled its sockets.
        tokio::task::yield_now().await;
    }

    pub(crate) fn count(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }
}

/// Returns an address with no listener. The port stays reserved as long as the socket is kept.
pub(crate) fn dead_address() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind("127.0.0.1:0".parse().expect("an address")).expect("a port");
    let address = socket.local_addr().expect("an address");
    (socket, address)
}

pub(crate) fn revision(
    number: u32,
    weight_permille: u32,
    addresses: &[SocketAddr],
) -> RouteRevision {
    let project = ProjectName::default_project();
    let replicas = addresses.iter().enumerate().map(|(at, address)| Replica {
        task: TaskKey::parse(&project, &format!("digits@{number}/replica[{at}]")).expect("a key"),
        address: address.to_string(),
        path: Default::default(),
        attempt: 1,
    });
    RouteRevision {
        number,
        weight_permille,
        replicas: replicas.collect(),
        readiness_probe: ReadinessProbe { path: "/ready".into(), ..ReadinessProbe::default() },
        ..RouteRevision::default()
    }
}

pub(crate) fn route(serving: u32, revisions: Vec<RouteRevision>) -> Route {
    Route {
        project: ProjectName::default_project(),
        deployment: DeploymentName::new("digits").expect("a name"),
        revisions,
        rolled_back_through: 0,
        fallback_revision: serving,
        drain_timeout_ms: 60_000,
        requires_key: false,
        is_open_on_loopback: false,
        labels_require_key: false,
        keys_disabled_index: 0,
        generation: 1,
        keys: Vec::new(),
        hosts: Vec::new(),
        gateway_count: 1,
        needs_project: false,
        is_grpc_default: false,
        reserved_names: Vec::new(),
        adapters: Vec::new(),
        capture: None,
    }
}

pub(crate) struct Env {
    pub(crate) gateway: Gateway,
    pub(crate) client: Client<HttpConnector, Full<Bytes>>,
    pub(crate) folder: tempfile::TempDir,
}

pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: http::HeaderMap,
    pub(crate) body: String,
}

impl Answer {
    async fn read(response: ResponseFuture) -> Self {
        let response = within("a response", SOON, response).await;
        let (parts, body) = response.expect("the gateway answers").into_parts();
        let body = body.collect().await.expect("a whole body").to_bytes();
        Self {
            status: parts.status.as_u16(),
            headers: parts.headers,
            body: String::from_utf8_lossy(&body).into_owned(),
        }
    }
}

impl Env {
    /// Starts a gateway with these routes, and waits until all revisions are ready.
    pub(crate) async fn serving(routes: Vec<Route>) -> Self {
        let env = Self::start().await;
        let is_ready = || env.gateway.reports().iter().all(|report| report.ready);
        env.until_signalled(|| env.gateway.set_routes(routes), is_ready).await;
        env
    }

    pub(crate) async fn serving_one(revision: RouteRevision) -> Self {
        Self::serving(vec![route(revision.number, vec![revision])]).await
    }

    pub(crate) async fn start() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        Self::start_in(folder).await
    }

    pub(crate) async fn start_in(folder: tempfile::TempDir) -> Self {
        Self::start_with(folder, |options| options).await
    }

    pub(crate) async fn start_with(
        folder: tempfile::TempDir,
        change: impl Fn(GatewayOptions) -> GatewayOptions,
    ) -> Self {
        let address = "127.0.0.1:0".parse().expect("an address");
        let options = change(GatewayOptions::new(address, folder.path().join("gateway")));
        let gateway = Gateway::start(options).await.expect("a gateway");
        Self { gateway, client: Client::builder(TokioExecutor::new()).build_http(), folder }
    }

    pub(crate) fn uri(&self, path: &str) -> String {
        format!("http://{}{path}", self.gateway.address())
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.get_with(path, &[]).await
    }

    pub(crate) async fn get_with(&self, path: &str, headers: &[(&str, &str)]) -> Answer {
        let mut request = Request::get(self.uri(path));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        self.send(request.body(Full::default()).expect("a request")).await
    }

    /// Sends a GET from each of many clients in turn, until `is_done`.
    pub(crate) async fn get_from_many_until(&self, path: &str, is_done: impl Fn(&Answer) -> bool) {
        let start = Instant::now();
        for client in 0_u32.. {
            let address = std::net::Ipv4Addr::from(client).to_string();
            if is_done(&self.get_with(path, &[("x-forwarded-for", &address)]).await) {
                return;
            }
            assert!(
                start.elapsed() < scaled_timeout(SOON),
                "not done: {:?}",
                self.gateway.reports()
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) async fn post(&self, path: &str, body: &str) -> Answer {
        let request = Request::post(self.uri(path))
            .header("content-type", "application/json")
            .body(Full::from(body.to_owned()))
            .expect("a request");
        self.send(request).await
    }

    pub(crate) async fn send(&self, request: Request<Full<Bytes>>) -> Answer {
        Answer::read(self.client.request(request)).await
    }

    /// Sends a POST in the background.
    pub(crate) fn begin(&self) -> JoinHandle<Answer> {
        let request = Request::post(self.uri("/digits/")).body(Full::from("{}"));
        task::spawn("user", Answer::read(self.client.request(request.expect("a request"))))
    }

    /// Sends a POST in the background, and waits until it is in flight on an idle revision.
    pub(crate) async fn begin_on(&self, revision: u32) -> JoinHandle<Answer> {
        let request = self.begin();
        self.until(revision, "in flight", |report| report.in_flight == 1).await;
        request
    }

    pub(crate) fn uses(&self, backend: &Backend) -> bool {
        self.gateway.replicas_in_use().contains(&backend.address.to_string())
    }

    /// Calls `act`, and waits until the gateway signals a change after which `condition` holds.
    pub(crate) async fn until_signalled<T>(
        &self,
        act: impl FnOnce() -> T,
        condition: impl Fn() -> bool,
    ) -> T {
        let mut changes = self.gateway.changes();
        let result = act();
        loop {
            within("a signal", SOON, changes.changed()).await.expect("a gateway");
            if condition() {
                return result;
            }
        }
    }

    pub(crate) fn report(&self, revision: u32) -> RevisionReport {
        let all = self.gateway.reports();
        all.into_iter().find(|report| report.revision == revision).expect("a known revision")
    }

    /// Waits until the revision's report satisfies `wanted`.
    pub(crate) async fn until(
        &self,
        revision: u32,
        what: &str,
        wanted: impl Fn(&RevisionReport) -> bool,
    ) -> RevisionReport {
        let poll = async || {
            let report = self.report(revision);
            if wanted(&report) { Ok(report) } else { Err(format!("{report:?}")) }
        };
        wait_for_async(what, SOON, poll).await
    }

    pub(crate) async fn until_ready(&self, revision: u32) {
        self.until(revision, "ready", |report| report.ready).await;
    }
}
