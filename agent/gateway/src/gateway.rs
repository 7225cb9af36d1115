//! `Gateway`, the handle through which the daemon starts, configures and stops the gateway.
//!
//! A *latch* is the persisted record of a rollback that the gateway made by itself.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use runyard_transport::task;
use runyard_types::{DeploymentName, ProjectName};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::deployment::{Deployment, GatewayContext};
use crate::drain::ReplicasInUse;
use crate::latch::{LatchError, LatchStore};
use crate::proxy::Proxy;
use crate::readiness::keep_probing;
use crate::route::{RevisionReport, Route};
use crate::routing::RoutingTable;
use crate::server::GatewayServer;
use crate::threads;
use crate::traffic_split::AtomicRng;
use crate::upstream::Upstream;

/// Interval at which concurrency meters advance, and idle connections and drains expire.
const TICK: Duration = Duration::from_millis(250);
/// Delay before retrying a failed write of the rollback latches.
const LATCH_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Options for starting a gateway.
#[derive(Debug, Clone)]
pub struct GatewayOptions {
    /// The address on which to listen for clients. Port 0 picks a free port.
    pub address: SocketAddr,
    /// The directory that holds `latches.json`, the record of this gateway's own rollbacks. Created
    /// if missing.
    pub state_dir: PathBuf,
    /// Response timeout. A replica fails with 504 if it has not started responding this long after
    /// the last request byte, or reads none of the body for this long. A client that sends none of
    /// its body for this long gets 408, which does not count as a replica error. A revision
    /// can set its own.
    pub response_timeout: Duration,
    /// Maximum number of concurrent client connections. Further connections wait.
    pub connections_max: usize,
    /// Timeout for receiving a request's headers. It also closes idle connections. Bodies may take
    /// any time as long as they make progress.
    pub header_timeout: Duration,
    /// If set, the gateway accepts only TLS. The handshake must end within `header_timeout`.
    pub tls: Option<Arc<rustls::ServerConfig>>,
}

impl GatewayOptions {
    /// Returns the default options: a 5-minute response timeout, 10,000 connections and a 30-second
    /// header timeout.
    pub fn new(address: SocketAddr, state_dir: PathBuf) -> Self {
        let response_timeout = Duration::from_secs(300);
        let header_timeout = Duration::from_secs(30);
        Self {
            address,
            state_dir,
            response_timeout,
            connections_max: 10_000,
            header_timeout,
            tls: None,
        }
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
    #[error("the gateway cannot start its threads")]
    Threads(#[source] io::Error),
    #[error(transparent)]
    Latch(#[from] LatchError),
}

/// A running gateway. If it is dropped without [`Gateway::shutdown`], its connections are aborted.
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
    /// Ends the threads that serve connections.
    _exit: DropGuard,
}

type DeploymentKey = (ProjectName, DeploymentName);

#[derive(Debug)]
struct GatewayInner {
    shared: Arc<GatewayContext>,
    proxy: Arc<Proxy>,
    /// All deployments that are routed or still draining. Modified only by `set_routes`.
    deployments: Mutex<BTreeMap<DeploymentKey, Arc<Deployment>>>,
    replicas_in_use: ReplicasInUse,
}

impl Gateway {
    /// Loads the rollback latches, binds the address and starts serving. Responds with 404 until
    /// routes are set.
    pub async fn start(options: GatewayOptions) -> Result<Self, GatewayError> {
        // Blocking is acceptable at startup, because nothing else runs on this gateway yet.
        let latches = LatchStore::open(&options.state_dir)?;

        let address = options.address;
        let listen_error = |source| GatewayError::Listen { address, source };
        let listener = TcpListener::bind(address).await.map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;

        let connections = TaskTracker::new();
        let seed = RandomState::new().build_hasher().finish();
        let shared = Arc::new(GatewayContext {
            rng: AtomicRng::new(seed),
            latches,
            changes: watch::Sender::new(0),
        });
        let proxy = Arc::new(Proxy {
            routing_table: ArcSwap::default(),
            upstream: Arc::new(Upstream::new(options.response_timeout)),
            tunnel_tasks: connections.clone(),
        });

        let exit = CancellationToken::new();
        let stop = exit.child_token();
        let _exit = exit.clone().drop_guard();
        let threads = threads::start(&exit).map_err(GatewayError::Threads)?;
        let server = Arc::new(GatewayServer {
            proxy: Arc::clone(&proxy),
            tls: options.tls.map(Into::into),
            connections_max: options.connections_max,
            header_timeout: options.header_timeout,
            stop: stop.clone(),
            connections: connections.clone(),
        });
        task::spawn("gateway accept", server.accept(listener, threads));

        let (deployments, replicas_in_use) = Default::default();
        let inner = Arc::new(GatewayInner { shared, proxy, deployments, replicas_in_use });
        task::spawn("gateway tick", exit.run_until_cancelled_owned(tick(Arc::clone(&inner))));
        let latch_writer_stop = CancellationToken::new();
        let write = write_latches(Arc::clone(&inner.shared), latch_writer_stop.clone());
        let latch_writer = TaskTracker::new();
        task::spawn("gateway latches", latch_writer.track_future(write));

        let runtime = tokio::runtime::Handle::current();
        Ok(Self {
            inner,
            address,
            runtime,
            stop,
            connections,
            latch_writer,
            latch_writer_stop,
            _exit,
        })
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
        let mut deployments = inner.deployments();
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

        let mut table = RoutingTable::default();
        let mut has_added = false;
        for (key, deployment) in deployments.iter() {
            let route = routed.get(key);
            for (revision, replica) in deployment.update(route) {
                inner.replicas_in_use.add(Arc::clone(&replica));
                has_added = true;
                let probing = keep_probing(Arc::clone(deployment), revision, replica);
                task::spawn("gateway prober", probing);
            }
            if let Some(route) = route {
                table.add(route, deployment);
            }
        }

        deployments.retain(|key, deployment| routed.contains_key(key) || !deployment.is_empty());
        inner.proxy.routing_table.store(Arc::new(table));
        if inner.replicas_in_use.sweep(Instant::now()) || has_added {
            inner.shared.notify_changed();
        }
    }

    /// Returns the sorted addresses of the replicas that are in a route, or that left it less than
    /// the drain timeout ago and still have requests in flight. No other replica gets a request
    /// until a route names it.
    pub fn replicas_in_use(&self) -> Vec<String> {
        // Wait for `set_routes`, which may be moving an address between revisions.
        let _deployments = self.inner.deployments();
        self.inner.replicas_in_use.addresses(Instant::now()).into_iter().collect()
    }

    /// Returns a report for every revision that is in a route or still has requests in flight.
    pub fn reports(&self) -> Vec<RevisionReport> {
        let deployments = self.inner.deployments();
        deployments.values().flat_map(|deployment| deployment.reports()).collect()
    }

    /// Returns a counter that changes whenever reports should be sent immediately: on readiness
    /// changes, failures and rollbacks, when the replicas in use change, and when a request waits
    /// for a replica to start.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.inner.shared.changes.subscribe()
    }

    /// Shuts down gracefully: stops accepting, waits up to `drain_timeout` for open connections to
    /// finish, and persists the rollback latches.
    pub async fn shutdown(&self, drain_timeout: Duration) {
        self.stop.cancel();
        self.connections.close();
        if tokio::time::timeout(drain_timeout, self.connections.wait()).await.is_err() {
            tracing::warn!(
                left = self.connections.len(),
                "drain timed out with connections still open"
            );
        }

        self.inner.replicas_in_use.stop_probing();
        self.latch_writer_stop.cancel();
        self.latch_writer.close();
        self.latch_writer.wait().await;
    }
}

impl GatewayInner {
    fn deployments(&self) -> MutexGuard<'_, BTreeMap<DeploymentKey, Arc<Deployment>>> {
        self.deployments.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn tick(inner: Arc<GatewayInner>) {
    loop {
        tokio::time::sleep(TICK).await;
        let now = Instant::now();
        inner.deployments().values().for_each(|deployment| deployment.tick(now));
        if inner.replicas_in_use.sweep(now) {
            inner.shared.notify_changed();
        }
    }
}

/// Persists rollback latches whenever they change, retrying on failure, and once more at shutdown.
async fn write_latches(shared: Arc<GatewayContext>, stop: CancellationToken) {
    loop {
        let is_last = stop.is_cancelled();
        let writer = Arc::clone(&shared);
        let written = task::blocking(move || writer.latches.write()).await;
        let has_failed = match written {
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

        shared.notify_changed();
        if is_last {
            return;
        }

        // Cancel-safe: `Notify` stores a missed notification, and the other branches hold no state.
        tokio::select! {
            () = shared.latches.wake_writer.notified() => {}
            () = tokio::time::sleep(LATCH_RETRY_INTERVAL), if has_failed => {}
            () = stop.cancelled() => {}
        }
    }
}
