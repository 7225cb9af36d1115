//! `Gateway`, the handle through which the daemon starts, configures and stops the gateway.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use runyard_transport::task;
use runyard_types::{DeploymentName, ProjectName};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::body::ResponseBody;
use crate::deployment::{Deployment, GatewayContext};
use crate::latch::{LatchError, LatchStore};
use crate::proxy::{Proxy, split_path};
use crate::readiness::{ProbeClient, keep_probing};
use crate::route::{RevisionReport, Route};
use crate::traffic_split::AtomicRng;
use crate::{headers, response, server};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Shorter than the time after which common servers close an idle connection: two seconds for
/// gunicorn, five for uvicorn. A request sent just as the server closes would be lost.
const IDLE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before retrying a failed write of the rollback latches.
const LATCH_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Options for starting a gateway.
#[derive(Debug, Clone)]
pub struct GatewayOptions {
    /// The address on which to listen for clients. Port 0 picks a free port.
    pub address: SocketAddr,
    /// The directory that holds `latches.json`. Created if missing.
    pub state_dir: PathBuf,
    /// Response timeout. A replica fails with 504 if it has not started responding this long after
    /// the last request byte, or reads none of the body for this long. A client that sends none of
    /// its body for this long gets 408, which does not count as a replica error.
    pub answer_within: Duration,
    /// Maximum number of concurrent client connections. Further connections wait.
    pub connections_max: usize,
    /// Timeout for receiving a request's headers. It also closes idle connections. Bodies may take
    /// any time as long as they make progress.
    pub head_within: Duration,
}

impl GatewayOptions {
    /// Returns the default options: a 5-minute response timeout, 10,000 connections and a 30-second
    /// header timeout.
    pub fn new(address: SocketAddr, state_dir: PathBuf) -> Self {
        let answer_within = Duration::from_secs(300);
        let head_within = Duration::from_secs(30);
        Self { address, state_dir, answer_within, connections_max: 10_000, head_within }
    }
}

/// Why a gateway failed to start.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    #[error("the gateway cannot listen on {address}")]
    Listen {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Latch(#[from] LatchError),
}

/// A running gateway. If it is dropped without [`Gateway::shutdown`], its connections are aborted
/// when the runtime shuts down.
#[derive(Debug)]
pub struct Gateway {
    inner: Arc<GatewayInner>,
    address: SocketAddr,
    runtime: tokio::runtime::Handle,
    stop: CancellationToken,
    connections: TaskTracker,
    /// Tracks only the task that persists rollback latches.
    latch_writer: TaskTracker,
    latch_writer_stop: CancellationToken,
}

type DeploymentKey = (ProjectName, DeploymentName);

#[derive(Debug)]
pub(crate) struct GatewayInner {
    shared: Arc<GatewayContext>,
    proxy: Proxy,
    probe_client: ProbeClient,
    /// All deployments that are routed or still draining. Modified only by `set_routes`.
    deployments: Mutex<BTreeMap<DeploymentKey, Arc<Deployment>>>,
    /// The routed deployments, by name and then by project. Read by every request.
    table: ArcSwap<BTreeMap<DeploymentName, Vec<Arc<Deployment>>>>,
}

impl Gateway {
    /// Loads the rollback latches, binds the address and starts serving. Responds with 404 until
    /// routes are set.
    pub async fn start(options: GatewayOptions) -> Result<Self, GatewayError> {
        let latches = {
            let folder = options.state_dir.clone();
            // Blocking is acceptable at startup, because nothing else runs on this gateway yet.
            LatchStore::open(&folder)?
        };
        let address = options.address;
        let listen = |source| GatewayError::Listen { address, source };
        let listener = TcpListener::bind(address).await.map_err(listen)?;
        let address = listener.local_addr().map_err(listen)?;
        let connections = TaskTracker::new();
        let seed = RandomState::new().build_hasher().finish();
        let shared = Arc::new(GatewayContext {
            draws: AtomicRng::new(seed),
            latches,
            changes: watch::Sender::new(0),
        });
        let mut http2 = builder();
        http2.http2_only(true);
        let inner = Arc::new(GatewayInner {
            shared,
            proxy: Proxy {
                http1: builder().build(connector()),
                http2: http2.build(connector()),
                answer_within: options.answer_within,
                upgrades: connections.clone(),
            },
            probe_client: builder().build(connector()),
            deployments: Mutex::default(),
            table: ArcSwap::default(),
        });
        let stop = CancellationToken::new();
        let accept = server::accept(
            listener,
            Arc::clone(&inner),
            server::ConnectionLimits {
                connections_max: options.connections_max,
                head_within: options.head_within,
            },
            stop.clone(),
            connections.clone(),
        );
        task::spawn("gateway accept", accept);
        let latch_writer_stop = CancellationToken::new();
        let write = write_latches(Arc::clone(&inner.shared), latch_writer_stop.clone());
        let latch_writer = TaskTracker::new();
        task::spawn("gateway latches", latch_writer.track_future(write));
        let runtime = tokio::runtime::Handle::current();
        Ok(Self { inner, address, runtime, stop, connections, latch_writer, latch_writer_stop })
    }

    /// Returns the address on which the gateway listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Replaces the full set of routes. Revisions that are in no route receive no new requests and
    /// drain.
    pub fn set_routes(&self, routes: Vec<Route>) {
        let _runtime = self.runtime.enter();
        let inner = &self.inner;
        let mut deployments = inner.deployments.lock().unwrap_or_else(PoisonError::into_inner);
        let routed: BTreeMap<DeploymentKey, Route> = routes
            .into_iter()
            .map(|route| ((route.project.clone(), route.deployment.clone()), route))
            .collect();
        for key in routed.keys() {
            deployments.entry(key.clone()).or_insert_with(|| {
                let (project, name) = key.clone();
                Arc::new(Deployment::new(project, name, Arc::clone(&inner.shared)))
            });
        }
        let mut table: BTreeMap<DeploymentName, Vec<Arc<Deployment>>> = BTreeMap::new();
        for (key, deployment) in deployments.iter() {
            let route = routed.get(key);
            for (revision, replica) in deployment.update(route) {
                let client = inner.probe_client.clone();
                let probing = keep_probing(Arc::clone(deployment), revision, replica, client);
                task::spawn("gateway prober", probing);
            }
            if route.is_some() {
                table.entry(key.1.clone()).or_default().push(Arc::clone(deployment));
            }
        }
        deployments.retain(|key, deployment| routed.contains_key(key) || !deployment.is_over());
        inner.table.store(Arc::new(table));
    }

    /// Returns a report for every revision that is in a route or still has requests in flight.
    pub fn reports(&self) -> Vec<RevisionReport> {
        let deployments = self.inner.deployments.lock().unwrap_or_else(PoisonError::into_inner);
        deployments.values().flat_map(|deployment| deployment.reports()).collect()
    }

    /// Returns a counter that changes whenever reports should be sent immediately: on readiness
    /// changes, failures and rollbacks.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.inner.shared.changes.subscribe()
    }

    /// Shuts down gracefully: stops accepting, waits up to `drain` for open connections to finish,
    /// and persists the rollback latches.
    pub async fn shutdown(&self, drain: Duration) {
        self.stop.cancel();
        self.connections.close();
        if tokio::time::timeout(drain, self.connections.wait()).await.is_err() {
            tracing::warn!(
                left = self.connections.len(),
                "drain timed out with connections still open"
            );
        }
        for deployment in
            self.inner.deployments.lock().unwrap_or_else(PoisonError::into_inner).values()
        {
            deployment.stop_probing();
        }
        self.latch_writer_stop.cancel();
        self.latch_writer.close();
        self.latch_writer.wait().await;
    }
}

fn builder() -> hyper_util::client::legacy::Builder {
    let mut builder = Client::builder(TokioExecutor::new());
    builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_CONNECTION_TIMEOUT);
    builder
}

fn connector() -> HttpConnector {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector
}

/// Persists rollback latches whenever they change, retrying on failure, and once more at shutdown.
async fn write_latches(shared: Arc<GatewayContext>, stop: CancellationToken) {
    loop {
        let is_last = stop.is_cancelled();
        let writer = Arc::clone(&shared);
        let written = tokio::task::spawn_blocking(move || writer.latches.write()).await;
        let failed = match written {
            Ok(Ok(())) => false,
            Ok(Err(error)) => {
                tracing::error!(%error, "failed to persist active rollback; retrying");
                true
            }
            Err(error) => {
                tracing::error!(%error, "rollback latch writer task failed");
                true
            }
        };
        shared.changes.send_modify(|count| *count += 1);
        if is_last {
            return;
        }
        // Cancel-safe: `Notify` stores a missed notification, and the other branches hold no state.
        tokio::select! {
            () = shared.latches.unwritten.notified() => {}
            () = tokio::time::sleep(LATCH_RETRY_INTERVAL), if failed => {}
            () = stop.cancelled() => {}
        }
    }
}

impl GatewayInner {
    /// Looks up the deployment for a request and proxies the request to it.
    pub(crate) async fn handle(
        &self,
        peer: SocketAddr,
        request: Request<Incoming>,
    ) -> Response<ResponseBody> {
        let (name, rest) = split_path(request.uri());
        let table = self.table.load_full();
        let found = table.get(name).map_or(&[][..], Vec::as_slice);
        let project = request.headers().get(headers::PROJECT).and_then(|value| value.to_str().ok());
        let deployment = match (found, project) {
            ([one], None) => Arc::clone(one),
            ([], _) => return response::no_such_deployment(name),
            (several, None) => {
                let projects: Vec<&str> = several.iter().map(|d| d.project.as_str()).collect();
                let error = format!(
                    "several projects have a deployment `{name}`; select one with the header \
                     x-runyard-project: {}",
                    projects.join(" or ")
                );
                return response::refused(StatusCode::MULTIPLE_CHOICES, &error);
            }
            (several, Some(project)) => {
                let named = several.iter().find(|d| d.project.as_str() == project);
                let Some(named) = named else {
                    let error =
                        format!("project `{project}` has no deployment `{name}` on this gateway");
                    return response::refused(StatusCode::NOT_FOUND, &error);
                };
                Arc::clone(named)
            }
        };
        self.proxy.handle(&deployment, rest, peer, request).await
    }
}
