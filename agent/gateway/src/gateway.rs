//! `Gateway`, the handle through which the daemon starts, configures and stops the gateway.
//!
//! A *latch* is the persisted record of a rollback that the gateway made by itself.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use runyard_transport::task;
use runyard_types::{DeploymentName, ProjectName, RequestCounts};
use socket2::SockRef;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::capture::{CaptureSpools, CaptureWriter};
use crate::connections::OpenConnections;
use crate::deployment::{Deployment, GatewayContext};
use crate::drain::ReplicasInUse;
use crate::key_store::{self, KeyStore};
use crate::latch::LatchError;
use crate::options::GatewayOptions;
use crate::proxy::Proxy;
use crate::readiness::ReplicaMonitor;
use crate::replay::{self, ReplayAnswer, ReplayRequest, RevisionUnavailable};
use crate::replica::ReplicaState;
use crate::route::{RevisionReport, Route};
use crate::routing::RoutingTable;
use crate::server::GatewayServer;
use crate::upstream::Upstream;
use crate::usage::Caller;
use crate::whole_body::BodyMemory;
use crate::{handover, route_store, threads};

/// Interval at which concurrency meters advance, and idle connections and drains expire.
const TICK: Duration = Duration::from_millis(250);
/// Delay before retrying a failed write of the rollback latches.
const LATCH_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the first connections may wait for the probes of the stored routes' replicas.
const FIRST_PROBES_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_PROBES_POLL: Duration = Duration::from_millis(2);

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
    #[error(
        "the gateway cannot read {path}; repair it, or remove it to ask only for the API keys that \
         the cluster knows"
    )]
    Keys {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// A running gateway. If it is dropped without [`Gateway::shutdown`], its connections are aborted.
#[derive(Debug)]
pub struct Gateway {
    inner: Arc<GatewayInner>,
    address: SocketAddr,
    runtime: tokio::runtime::Handle,
    stop: CancellationToken,
    handover: CancellationToken,
    /// Cancelled once the gateway accepts no further connection.
    has_stopped_accepting: CancellationToken,
    connections: Arc<OpenConnections>,
    capture_spools: Arc<CaptureSpools>,
    _capture_writer: CaptureWriter,
    /// Tracks the tasks that persist rollback latches, routes and captured records.
    writers: TaskTracker,
    writers_stop: CancellationToken,
    /// Ends the threads that serve connections.
    _exit: DropGuard,
}

type DeploymentKey = (ProjectName, DeploymentName);

#[derive(Debug)]
struct GatewayInner {
    shared: Arc<GatewayContext>,
    proxy: Arc<Proxy>,
    keys: KeyStore,
    /// Whether other hosts can reach the gateway. A client's address does not tell, because of proxies.
    is_exposed: bool,
    /// All deployments that are routed or still draining. Modified only by `set_routes`.
    deployments: Mutex<BTreeMap<DeploymentKey, Arc<Deployment>>>,
    replicas_in_use: ReplicasInUse,
}

impl Gateway {
    /// Loads the rollback latches and the stored routes, binds the address and starts serving.
    /// Responds with 503 while there are no routes.
    pub async fn start(options: GatewayOptions) -> Result<Self, GatewayError> {
        // Blocking is acceptable at startup, because nothing else runs on this gateway yet.
        let seed = RandomState::new().build_hasher().finish();
        let shared = Arc::new(GatewayContext::open(&options, seed)?);
        let path = options.state_dir.join(key_store::FILE);
        let keys = KeyStore::open(&path).map_err(|source| GatewayError::Keys { path, source })?;

        let address = options.address;
        let listen_error = |source| GatewayError::Listen { address, source };
        let listener = listen(&options).await.map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;
        let is_exposed = runyard_types::is_gateway_exposed(&address.to_string(), &options.url);

        let connections = Arc::new(OpenConnections::default());
        let proxy = Arc::new(Proxy {
            routing_table: ArcSwap::default(),
            body_memory: BodyMemory::default(),
            upstream: Arc::new(Upstream::new(options.response_timeout)),
            tunnel_tasks: connections.clone(),
            leaving: options.leaving.child_token(),
            is_removed: AtomicBool::new(false),
        });

        let exit = CancellationToken::new();
        let stop = exit.child_token();
        let (handover, has_stopped_accepting) =
            (CancellationToken::new(), CancellationToken::new());
        let _exit = exit.clone().drop_guard();
        let threads = threads::start(&exit).map_err(GatewayError::Threads)?;
        let server = Arc::new(GatewayServer {
            proxy: Arc::clone(&proxy),
            tls: options.tls.map(Into::into),
            slots: Arc::new(Semaphore::new(options.connections_max)),
            header_timeout: options.header_timeout,
            stop: stop.clone(),
            handover: handover.clone(),
            connections: connections.clone(),
        });

        let (deployments, replicas_in_use) = Default::default();
        let inner = Arc::new(GatewayInner {
            shared,
            proxy,
            keys,
            is_exposed,
            deployments,
            replicas_in_use,
        });
        let (writers, writers_stop) = (TaskTracker::new(), exit.child_token());
        task::spawn("gateway tick", exit.run_until_cancelled_owned(tick(Arc::clone(&inner))));
        let latches = write_latches(Arc::clone(&inner.shared), writers_stop.clone());
        task::spawn("gateway latches", writers.track_future(latches));
        let routes = write_routes(Arc::clone(&inner), writers_stop.clone());
        task::spawn("gateway routes", writers.track_future(routes));
        let capture_spools = Arc::new(CaptureSpools::new(&options.state_dir));
        let _capture_writer =
            CaptureWriter::start(&inner.shared.capture_queue, &capture_spools, &writers)
                .map_err(GatewayError::Threads)?;

        if let Some(routes) = inner.shared.routes.routes() {
            inner.set_routes(routes);
        }
        let first_probes =
            wait_for_first_probes(Arc::clone(&inner), inner.replicas_in_use.to_vec());
        let accepting = has_stopped_accepting.clone().drop_guard();
        let accept_until_handover = async move {
            let _accepting = accepting;
            first_probes.await;
            let accept = || server.accept(&listener, &threads);
            server.handover.run_until_cancelled(accept()).await;
            handover::wait_for_gap(&server.connections, options.handover_patience, accept).await;
            match listener.into_std() {
                Ok(listener) => options.listener.put(listener),
                Err(error) => tracing::warn!(%error, "failed to keep the gateway's socket"),
            }
        };
        task::spawn(
            "gateway accept",
            stop.clone().run_until_cancelled_owned(accept_until_handover),
        );

        let runtime = tokio::runtime::Handle::current();
        Ok(Self {
            inner,
            address,
            runtime,
            stop,
            handover,
            has_stopped_accepting,
            connections,
            capture_spools,
            _capture_writer,
            writers,
            writers_stop,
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
        self.inner.set_routes(routes);
        self.inner.proxy.is_removed.store(false, Ordering::Relaxed);
    }

    /// Fails the health check until new routes arrive, because the cluster has said that this node is
    /// not a member. Requests are still served, but not after a restart.
    pub fn mark_removed(&self) {
        if !self.inner.proxy.is_removed.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "node is not a member of the cluster; failing the gateway's health check"
            );
            self.inner.shared.routes.forget_routes();
        }
    }

    /// Returns whether the gateway asks for API keys that the cluster has lost in a restore.
    pub fn keeps_keys(&self, project: &ProjectName, deployment: &DeploymentName) -> bool {
        self.inner.keys.keeps_keys(project, deployment)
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

    /// Returns the counts of up to `callers_max` callers, and starts theirs again at zero.
    pub fn take_usage(&self, callers_max: usize) -> Vec<(Caller, RequestCounts)> {
        self.inner.shared.usage.take(callers_max)
    }

    /// Sends a captured request to two revisions, and returns their answers in the same order.
    ///
    /// # Errors
    /// Names a revision that has no ready replica, or whose replica accepted no connection.
    pub async fn replay(
        &self,
        request: &ReplayRequest,
    ) -> Result<[ReplayAnswer; 2], RevisionUnavailable> {
        let key = (request.project.clone(), request.deployment.clone());
        let deployment = self.inner.deployments().get(&key).cloned();
        let deployment = deployment.ok_or(RevisionUnavailable(request.revisions[0]))?;
        replay::replay(&deployment, &self.inner.proxy.upstream, request).await
    }

    /// Returns a counter that changes whenever reports should be sent immediately: on readiness
    /// changes, failures and rollbacks, when the replicas in use change, and when a request waits
    /// for a replica to start.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.inner.shared.changes.subscribe()
    }

    /// Returns the captured records that wait for their upload.
    pub fn capture_spools(&self) -> Arc<CaptureSpools> {
        Arc::clone(&self.capture_spools)
    }

    /// Serves until no request is in flight, or until waiting for that has failed. Then stops
    /// accepting, and leaves the socket in [`GatewayOptions::listener`], where it queues connections
    /// for the next gateway. Call [`Self::shutdown`] afterwards.
    pub async fn hand_over(&self) {
        self.handover.cancel();
        self.has_stopped_accepting.cancelled().await;
    }

    /// Shuts down gracefully: stops accepting, waits up to `drain_timeout` for open connections to
    /// finish, and persists the rollback latches, the routes and the captured records.
    pub async fn shutdown(&self, drain_timeout: Duration) {
        self.inner.proxy.leaving.cancel();
        self.stop.cancel();
        self.connections.all.close();
        if tokio::time::timeout(drain_timeout, self.connections.all.wait()).await.is_err() {
            tracing::warn!(
                left = self.connections.all.len(),
                "drain timed out with connections still open"
            );
        }

        self.inner.replicas_in_use.stop_probing();
        self.writers_stop.cancel();
        self.inner.shared.capture_queue.stop();
        self.writers.close();
        self.writers.wait().await;
    }
}

impl GatewayInner {
    fn set_routes(&self, received: Vec<Route>) {
        let mut deployments = self.deployments();
        let routes: Vec<Route> = received.iter().map(|route| self.keys.apply(route)).collect();
        self.shared.routes.set_routes(&received);
        self.shared.capture_queue.set_routes(&routes);
        let routed: BTreeMap<DeploymentKey, Route> = routes
            .into_iter()
            .map(|route| ((route.project.clone(), route.deployment.clone()), route))
            .collect();
        for key in routed.keys() {
            deployments.entry(key.clone()).or_insert_with(|| {
                let (project, name) = key.clone();
                Arc::new(Deployment::new(project, name, Arc::clone(&self.shared)))
            });
        }

        let mut table = RoutingTable::new();
        let mut has_added = false;
        for (key, deployment) in deployments.iter() {
            let route = routed.get(key);
            // The keys come first, so that a new revision is never open.
            if let Some(route) = route {
                let previous = self.proxy.routing_table.load();
                let ring = table.keys.add(route, &previous.keys, self.is_exposed);
                deployment.keys.store(Arc::new(ring));
            }
            for (revision, replica) in deployment.update(route) {
                self.replicas_in_use.add(Arc::clone(&replica));
                has_added = true;
                let monitor =
                    ReplicaMonitor { deployment: Arc::clone(deployment), revision, replica };
                task::spawn("gateway prober", monitor.run());
            }
            if let Some(route) = route {
                table.add(route, deployment);
            }
        }

        deployments.retain(|key, deployment| routed.contains_key(key) || !deployment.is_empty());
        self.proxy.routing_table.store(Arc::new(table));
        if self.replicas_in_use.sweep(Instant::now()) || has_added {
            self.shared.notify_changed();
        }
    }

    fn deployments(&self) -> MutexGuard<'_, BTreeMap<DeploymentKey, Arc<Deployment>>> {
        self.deployments.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn listen(options: &GatewayOptions) -> io::Result<TcpListener> {
    let listener = match options.listener.take() {
        Some(listener) => {
            listener.set_nonblocking(true)?;
            TcpListener::from_std(listener)?
        }
        None => TcpListener::bind(options.address).await?,
    };
    // Connections queue during a handover, so ask for the longest queue that the kernel allows.
    SockRef::from(&listener).listen(i32::MAX)?;
    Ok(listener)
}

/// Waits for the first probe of each restored replica that was ready before. Connections wait in the
/// kernel's accept queue meanwhile, instead of getting 503.
async fn wait_for_first_probes(inner: Arc<GatewayInner>, mut replicas: Vec<Arc<ReplicaState>>) {
    replicas.retain(|replica| inner.shared.routes.is_warm(&replica.spec));
    if replicas.is_empty() {
        return;
    }

    let deadline = Instant::now() + FIRST_PROBES_TIMEOUT;
    while Instant::now() < deadline && !replicas.iter().all(|replica| replica.has_been_probed()) {
        tokio::time::sleep(FIRST_PROBES_POLL).await;
    }
    // The last prober may not have published its result yet.
    inner.deployments().values().for_each(|deployment| deployment.on_readiness_changed());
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

/// Stores the routes and keys whenever they change, and renews the routes periodically and at shutdown.
async fn write_routes(inner: Arc<GatewayInner>, stop: CancellationToken) {
    let mut has_failed = false;
    loop {
        let changed = inner.shared.routes.wake_writer.notified();
        let due = tokio::time::timeout(route_store::RENEWAL_INTERVAL, changed);
        let is_last = stop.run_until_cancelled(due).await.is_none();

        let writer = Arc::clone(&inner);
        let written = task::blocking(move || {
            // The routes go first: after a crash, an outdated open route would drop newer keys.
            let written = writer.shared.routes.write();
            if let Err(error) = writer.keys.write() {
                tracing::error!(%error, "failed to store API keys; retrying");
            }
            written
        })
        .await;
        let error = written.map_err(io::Error::other).and_then(|result| result).err();
        if let Some(error) = error.as_ref().filter(|_| !has_failed) {
            tracing::warn!(%error, "failed to store routes; a restart will need a coordinator");
        }
        has_failed = error.is_some();

        if is_last {
            return;
        }
    }
}
