//! Starts and stops a coordinator: opens its stores, builds its context and routes, and spawns its background tasks.

mod blob_store;
mod leadership;
mod peer_listener;
pub(crate) mod routes;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use arc_swap::{ArcSwap, ArcSwapOption};
use runyard_blobs::{BlobStore, StoreError};
use runyard_consensus::{
    ClusterId, FatalError, FatalHook, OsDisk, PeerId, RaftConfig, RaftRole, StartError,
};
use runyard_datadir::blob_dir::forget;
use runyard_datadir::directory::{self, ServerIdentity};
use runyard_datadir::error::InitError;
use runyard_datadir::shared_blob_dir::SharedBlobDirError;
use runyard_history::curves::SummaryCache;
use runyard_history::read_model::store::ReadModel;
use runyard_history::read_model_updater;
use runyard_leader::node_timeouts::NodeTimeouts;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_pki::authority::CaSet;
use runyard_pki::error::CaSetError;
use runyard_pki::expiry;
use runyard_pki::identity::ClusterIdentity;
use runyard_pki::keyring::EncryptionKeyStore;
use runyard_replication::{
    ConsensusHandle, PublishedState, RaftStateMachine, ReplicatedState, unsupported_version_message,
};
use runyard_state::entity::TokenKind;
use runyard_state::{Command, CreateToken};
use runyard_support::{error_chain, wall_ms};
use runyard_tracking::TrackingStore;
use runyard_transport::limits::{ListenerLimits, server};
use runyard_transport::server_tls::ListenError;
use runyard_transport::{Audience, listen_with_limits, raise_descriptor_limit, task};
use runyard_types::Digest;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::peer_listener::PeerListener;
use self::routes::routes;
use crate::admission::AdmissionControl;
use crate::admission::disks::DiskMonitor;
use crate::admission::memory::limit;
use crate::audit::AuditLog;
use crate::auth::failure_limiter::AuthFailureLimiter;
use crate::cluster::authority_updates;
use crate::cluster::blob_migration::BlobMigration;
use crate::cluster::certificate_renewal::{
    self, CertRenewalError, CertificateSubject, ListenerCertificate,
};
use crate::cluster::raft_transport::PeerTransport;
use crate::cluster::router::LeaderInfo;
use crate::cluster::versions::{self, PreUpgradeBackupError};
use crate::config::ServerConfig;
use crate::context::ServerContext;
use crate::controllers;
use crate::metrics::counters::{self, EventCounters};
use crate::repositories::access::RepositoryAccess;

/// Opens the audit log in the coordinator's directory.
pub(crate) fn audit(dir: &Path) -> Result<AuditLog, InitError> {
    let dir = dir.join("audit");
    AuditLog::open(dir.clone()).map_err(InitError::io(&dir))
}

/// Timeout for replaying the WAL at startup.
const REPLAY_MAX: Duration = Duration::from_secs(600);
/// Grace period for open requests at shutdown.
const DRAIN: Duration = Duration::from_secs(2);

/// An error that prevented a coordinator from starting, or made it stop.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error(transparent)]
    Init(#[from] InitError),
    #[error("failed to start from {}", dir.display())]
    Consensus {
        dir: PathBuf,
        #[source]
        source: Box<StartError>,
    },
    #[error("failed to replay the WAL in {}: timed out after {} s", dir.display(), REPLAY_MAX.as_secs())]
    Replay { dir: PathBuf },
    /// The coordinator cannot continue, for example because the log has an entry that this binary
    /// does not understand.
    #[error("{0}")]
    Stopped(String),
    /// A member of a multi-coordinator cluster was started without the shared blob directory. It
    /// would act as if it were the whole cluster.
    #[error("the coordinator in {} belongs to a multi-coordinator cluster; start it with --blobs DIR, the \
         shared blob directory, which is remembered for later starts", dir.display())]
    OneOfSeveral { dir: PathBuf },
    #[error(transparent)]
    Shared(#[from] SharedBlobDirError),
    /// The previous release could not read a bucket after a downgrade.
    #[error(
        "the blobs can be kept in {location} only after the upgrade is finalized; start without --blobs, run \
         `runyard cluster finalize`, then `runyard cluster move-blobs {location}`"
    )]
    BucketBeforeFinalize { location: String },
    #[error("this coordinator cannot lead yet: {0}")]
    NotLeading(String),
    #[error("failed to open the blob store in {}", dir.display())]
    Store {
        dir: PathBuf,
        #[source]
        source: Box<StoreError>,
    },
    #[error("failed to listen for users and agents")]
    Listen(#[from] ListenError),
    #[error("failed to create the server certificate")]
    Certificate(#[from] runyard_transport::ca::CaError),
    #[error(transparent)]
    Renew(#[from] CertRenewalError),
    #[error(transparent)]
    Authority(#[from] CaSetError),
    #[error("failed to serve requests")]
    Serve(#[source] tonic::transport::Error),
    #[error(transparent)]
    Keep(#[from] PreUpgradeBackupError),
    #[error("a background thread failed while {0}")]
    TaskFailed(&'static str, #[source] tokio::task::JoinError),
}

impl ServerError {
    /// Returns whether the coordinator's WAL is missing or corrupt. Such a coordinator cannot
    /// recover and must be replaced.
    pub fn has_lost_log(&self) -> bool {
        let Self::Consensus { source, .. } = self else { return false };
        matches!(
            source.as_ref(),
            StartError::Empty { .. }
                | StartError::Corrupt { .. }
                | StartError::LostAcknowledged { .. }
        )
    }
}

/// A handle to a running coordinator.
#[derive(Debug)]
pub struct RunningServer {
    /// The bound address for users and agents, including the port.
    pub address: SocketAddr,
    /// The bound address for other peers, if the coordinator has a peer listener.
    pub peer_address: Option<SocketAddr>,
    serving: tokio::task::JoinHandle<Result<(), tonic::transport::Error>>,
    tracker: TaskTracker,
    stop: CancellationToken,
    /// Cancelled when the caller requests shutdown.
    asked: CancellationToken,
    stopped: Arc<OnceLock<String>>,
    base: BaseContext,
}

/// The reason for a clean shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownReason {
    /// The caller requested it.
    Stopped,
    /// The blobs were moved to another store, and the coordinator must be restarted.
    BeginsAnew,
}

/// The handles that a coordinator has whether or not it is the leader.
#[derive(Debug, Clone)]
pub(crate) struct BaseContext {
    replicated: ReplicatedState,
    read_model: Arc<ReadModel>,
    metric_summaries: Arc<SummaryCache>,
    group: Arc<ClusterIdentity>,
    /// Open on every peer, so that a new leader's index is nearly up to date. Only the leader
    /// writes.
    store: Arc<BlobStore>,
    /// The tracking store of the term in which this coordinator leads.
    leader_tracking: Arc<ArcSwapOption<TrackingStore>>,
    identity: Arc<ServerIdentity>,
    audit: Arc<AuditLog>,
    admission: Arc<AdmissionControl>,
    disks: Arc<DiskMonitor>,
    auth_failures: Arc<AuthFailureLimiter>,
    counters: Arc<EventCounters>,
    blob_migration: Arc<BlobMigration>,
    repository_access: Arc<RepositoryAccess>,
    node_timeouts: NodeTimeouts,
    links: Option<PeerTransport>,
    /// The address at which other peers reach this one; `None` for a standalone coordinator.
    peer_address: Option<String>,
}

impl BaseContext {
    /// Prepares to lead in `term`, or to run standalone, and returns the context. By then the state
    /// and the blob store include every write that any leader acknowledged.
    pub(crate) async fn take_over(&self, term: u64) -> Result<ServerContext, ServerError> {
        let (begun, store) = (Instant::now(), Arc::clone(&self.store));
        let state = async {
            let read = self.replicated.linearizable_view().await;
            (read.map_err(|denied| ServerError::NotLeading(denied.to_string())), begun.elapsed())
        };
        let blobs = async {
            let taken =
                run_blocking_on_store(self.store.dir().to_owned(), move |_| store.take_over(term))
                    .await;
            (taken, begun.elapsed())
        };
        // The two steps are independent, so run them concurrently.
        let ((read, state_after), (taken, blobs_after)) = tokio::join!(state, blobs);
        let read = read?;
        if self.blob_migration.is_outdated(&read.state) {
            return Err(ServerError::NotLeading("the blobs have been moved".to_owned()));
        }
        let condemned = controllers::collect::condemned::by_project(&read.state);
        drop(read);
        taken?;
        let store = Arc::clone(&self.store);
        run_blocking_on_store(self.store.dir().to_owned(), move |_| {
            store.drop_condemned(&condemned)
        })
        .await?;
        tracing::info!(term, ?state_after, ?blobs_after, "took over as leader");
        Ok(self.ctx())
    }

    /// Stops writing blobs for a term that has ended.
    pub(crate) fn resign(&self, term: u64) {
        self.store.resign(term);
    }

    /// Returns a context with empty leader state. This is enough for a follower, which has no agent
    /// sessions and writes no blobs.
    fn ctx(&self) -> ServerContext {
        ServerContext {
            replicated: self.replicated.clone(),
            live: Arc::new(LeaderSoftState::new().with_timeouts(self.node_timeouts)),
            store: Arc::clone(&self.store),
            tracking: crate::tracking::open(&self.replicated, &self.store),
            tails: Arc::default(),
            checkups: Arc::default(),
            caches: Arc::default(),
            exec_tunnels: Arc::default(),
            surveys: Arc::default(),
            login_codes: Arc::default(),
            connectivity: Arc::default(),
            read_model: Arc::clone(&self.read_model),
            metric_summaries: Arc::clone(&self.metric_summaries),
            group: Arc::clone(&self.group),
            audit: Arc::clone(&self.audit),
            admission: Arc::clone(&self.admission),
            disks: Arc::clone(&self.disks),
            auth_failures: Arc::clone(&self.auth_failures),
            counters: Arc::clone(&self.counters),
            blob_migration: Arc::clone(&self.blob_migration),
            repositories: Arc::default(),
            repository_access: Arc::clone(&self.repository_access),
            links: self.links.clone(),
        }
    }
}

/// Runs a slow operation on the blob store in `dir` on a blocking thread.
async fn run_blocking_on_store<T: Send + 'static>(
    dir: PathBuf,
    work: impl FnOnce(&Path) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, ServerError> {
    let at = dir.clone();
    let done = tokio::task::spawn_blocking(move || work(&at)).await;
    done.map_err(|error| ServerError::TaskFailed("opening the blob store", error))?
        .map_err(|source| ServerError::Store { dir, source: Box::new(source) })
}

/// Starts a coordinator, and returns once it is serving. Cancelling `asked` stops it.
///
/// With a shared blob directory it can be one of several coordinators. Otherwise it is standalone.
pub async fn start(
    config: ServerConfig,
    asked: CancellationToken,
) -> Result<RunningServer, ServerError> {
    let is_told = config.blobs.is_some();
    let (to, why) = match Box::pin(try_start(config.clone(), asked.clone(), None)).await {
        Err(ServerError::Shared(SharedBlobDirError::Copy { dir, source, .. })) if !is_told => {
            (dir, error_chain(&*source))
        }
        started => return started,
    };
    // An online blob migration could not be finished. The blobs were only copied, so the old
    // directory still has them all.
    tracing::error!(%to, %why, "failed to move blobs; keeping the current blob directory");
    forget(&config.dir)?;
    Box::pin(try_start(config, asked, Some((to, why)))).await
}

/// Makes one attempt to start. `stayed` holds the target directory and the error of a failed blob
/// migration.
async fn try_start(
    config: ServerConfig,
    asked: CancellationToken,
    stayed: Option<(String, String)>,
) -> Result<RunningServer, ServerError> {
    let stop = asked.child_token();
    let settings = config.clone();
    let shared = tokio::task::spawn_blocking(move || blob_store::shared_location(&settings))
        .await
        .map_err(|error| ServerError::TaskFailed("opening the blob store", error))??;
    // Raise the limit before the listener derives its connection limit from it.
    let descriptors = raise_descriptor_limit();
    let memory_max = config.memory_bytes.unwrap_or_else(limit);
    let room = ListenerLimits::of(descriptors).within(memory_max);
    let (identity, ca) = directory::load(&config.dir)?;
    directory::check_writable(&config.dir)?;
    let sealing_key = directory::sealing_key(&config.dir, &ca)?;
    let mut authorities = CaSet::kept(&config.dir, ca, &identity.group, &sealing_key)?;
    let sealer = EncryptionKeyStore::new(sealing_key, config.dir.clone());
    let published = PublishedState::new();
    let (leader, leaders) = watch::channel(LeaderInfo::default());
    let mut way = match &shared {
        Some(_) => Some(PeerListener::open(&config, &identity, &authorities).await?),
        None => None,
    };
    let stopped = Arc::new(OnceLock::new());
    if let Some(way) = &way {
        if let Some(why) = way.links.put_back() {
            return Err(ServerError::Stopped(why));
        }
        drop(task::spawn(
            "put-back",
            stop_on_disk_rollback(way.links.clone(), Arc::clone(&stopped), stop.clone()),
        ));
    }
    let mut settings = RaftConfig::new(
        directory::raft_dir(&config.dir),
        ClusterId(directory::cluster_id_number(&identity.group)),
        PeerId(identity.peer),
    );
    settings.on_fatal = on_fatal(settings.on_fatal, &stopped, &stop);
    let counters = Arc::<EventCounters>::default();
    let counted = Arc::clone(&counters);
    settings.on_write = Some(Arc::new(move |took| counted.timings.written(took)));
    if let Some(way) = &way {
        settings.transport = Some(Arc::new(way.links.clone()));
        let published = Arc::clone(&published);
        settings.on_leader = Some(Arc::new(move |status| {
            if status.role == RaftRole::Leader {
                published.begin_term();
            }
            published.record_leader_known(status.leader.is_some());
            leader.send_replace(LeaderInfo::from(status));
        }));
    }
    let consensus = start_consensus(settings, Arc::clone(&published)).await?;
    // The directory is now locked, so open the read model while the WAL replays.
    let read_model = directory::read_model_dir(&config.dir);
    let read_model = tokio::task::spawn_blocking(move || ReadModel::open(&read_model));
    let consensus = replayed(consensus, &config.dir, &stopped).await?;
    // Check explicitly: if the entry that raised the version is the last one, no later entry
    // triggers the error.
    if let Some(why) = unsupported_version_message(published.view().state.version) {
        return Err(ServerError::Stopped(why));
    }
    let state = Arc::clone(&published.view().state);
    let sealing_key = sealer.key_of(&identity.group, &state)?;
    if let Some(newer) = authorities.newer(&state, &config.dir, &identity.group, &sealing_key)? {
        authorities = newer;
        way.as_mut().map_or(Ok(()), |way| way.reissue_peer_certificate(&authorities))?;
    }
    let status = consensus.status();
    for note in &status.notes {
        tracing::warn!(%note, "issue found at startup");
    }
    let is_alone = status.members.is_only(PeerId(identity.peer));
    if shared.is_none() && !is_alone {
        return Err(ServerError::OneOfSeveral { dir: config.dir });
    }
    let identity = Arc::new(identity);
    let (home, own) = (config.dir.clone(), Arc::clone(&identity));
    let opened = tokio::task::spawn_blocking(move || {
        blob_store::open(&home, &own, shared, &state, is_alone)
    });
    let (store, store_number) = match opened
        .await
        .map_err(|error| ServerError::TaskFailed("opening the blob store", error))?
    {
        Ok(opened) => opened,
        Err(error) => {
            // Release the directory before returning, because the caller may retry with other
            // settings.
            stop.cancel();
            drop(read_model.await);
            drop(tokio::task::spawn_blocking(move || consensus.shutdown()).await);
            return Err(error);
        }
    };

    let mut hosts = config.hosts.clone();
    hosts.push(config.listen.ip().to_string());
    hosts.push("localhost".to_owned());
    let tls = authorities.issue_server(&hosts, SystemTime::now())?;
    let listener = listen_with_limits(config.listen, Audience::UsersAndAgents, &tls, room).await?;
    let certificate =
        ListenerCertificate::new(CertificateSubject::Server(hosts), listener.reloader(), &tls)?;
    let address = listener.local_addr();
    let host = config.hosts.first().cloned().unwrap_or_else(|| address.ip().to_string());
    let group = Arc::new(ClusterIdentity {
        authorities: ArcSwap::from_pointee(authorities),
        sealer,
        id: identity.group.clone(),
        peer: identity.peer,
        generation: status.identity.generation,
        addresses: if config.hosts.is_empty() {
            vec![format!("{host}:{}", address.port())]
        } else {
            config.hosts.iter().map(|host| format!("{host}:{}", address.port())).collect()
        },
        page: format!("https://{host}:{}/", address.port()),
        program: config.program.clone(),
        started_ms: wall_ms(),
        certificates: Default::default(),
    });
    let read_model = read_model
        .await
        .map(Arc::new)
        .map_err(|error| ServerError::TaskFailed("opening the read model", error))?;
    let base = BaseContext {
        replicated: ReplicatedState::new(consensus, published),
        group: Arc::clone(&group),
        store: Arc::new(store),
        leader_tracking: Arc::default(),
        identity,
        audit: Arc::new(self::audit(&config.dir)?),
        admission: Arc::new(AdmissionControl::within(memory_max)),
        disks: Arc::new(DiskMonitor::with(&read_model)),
        read_model,
        metric_summaries: Arc::new(SummaryCache::new(config.dir.join("metric-summaries"))),
        auth_failures: Arc::default(),
        counters,
        blob_migration: Arc::new(
            BlobMigration::new(config.dir.clone(), config.peer_listen, stop.clone())
                .with_store_number(store_number)
                .after(stayed),
        ),
        repository_access: Arc::new(RepositoryAccess::new(
            config.dir.join("repositories"),
            Arc::clone(&group),
        )),
        node_timeouts: config.node_timeouts,
        links: way.as_ref().map(|way| way.links.clone()),
        peer_address: way.as_ref().map(|way| way.links.own().address.clone()),
    };
    let (ctx, dir) = (base.ctx(), config.dir.clone());
    tokio::task::spawn_blocking(move || {
        versions::pre_upgrade_backup(&ctx.replicated, &ctx.store, &ctx.group, &dir)
    })
    .await
    .map_err(|error| ServerError::TaskFailed("creating the pre-upgrade backup", error))??;

    let tracker = TaskTracker::new();
    let peer_address = way.as_ref().map(|way| way.listener.local_addr());
    let (router, stop) = match way {
        None => (begin(&base.take_over(status.term).await?, &base, &tracker, &stop).await, stop),
        Some(way) => way.serve(&base, leaders, &tracker, listener.reloader(), stop).await?,
    };
    let (log, blobs) = (directory::raft_dir(&config.dir), Arc::clone(&base.store));
    let seen = Arc::clone(&base.disks).keep(log, blobs, stop.clone());
    drop(task::spawn("disks", tracker.track_future(seen)));
    // Followers maintain the read model too, because they may have to take over and building it is
    // slow.
    let followed = read_model_updater::follow(
        base.ctx().history_context(),
        group.id_and_generation(),
        stop.clone(),
    );
    drop(task::spawn("read-model", tracker.track_future(followed)));
    let counted =
        counters::follow(Arc::clone(&base.counters), base.replicated.clone(), stop.clone());
    drop(task::spawn("tally", tracker.track_future(counted)));
    let said = expiry::warn_daily(Arc::clone(&group), stop.clone());
    drop(task::spawn("expiry", tracker.track_future(said)));
    drop(task::spawn(
        "certificate",
        tracker.track_future(certificate_renewal::run(
            certificate,
            Arc::clone(&group),
            stop.clone(),
        )),
    ));
    let followed =
        authority_updates::follow(base.replicated.clone(), group, config.dir, stop.clone());
    drop(task::spawn("authority", tracker.track_future(followed)));
    let stopping = stop.clone();
    let serving = task::spawn("serve", async move {
        server()
            .add_routes(tonic::service::Routes::from(router))
            .serve_with_incoming_shutdown(listener, async move { stopping.cancelled().await })
            .await
    });
    tracing::info!(%address, group = base.group.id, "serving");
    Ok(RunningServer { address, peer_address, serving, tracker, stop, asked, stopped, base })
}

/// Starts consensus from the latest snapshot. Later log entries are still being applied when this
/// returns.
async fn start_consensus(
    settings: RaftConfig,
    published: Arc<PublishedState>,
) -> Result<ConsensusHandle, ServerError> {
    let dir = settings.dir.clone();
    let machine = RaftStateMachine::of(settings.peer.0, published);
    let started = tokio::task::spawn_blocking(move || {
        runyard_consensus::start(settings, Arc::new(OsDisk), machine)
            .map_err(|source| ServerError::Consensus { dir, source: Box::new(source) })
    });
    started.await.map_err(|error| ServerError::TaskFailed("starting consensus", error))?
}

/// Waits until the WAL has been replayed.
async fn replayed(
    consensus: ConsensusHandle,
    dir: &Path,
    stopped: &Arc<OnceLock<String>>,
) -> Result<ConsensusHandle, ServerError> {
    let waited = tokio::task::spawn_blocking(move || (consensus.wait_ready(REPLAY_MAX), consensus));
    let waited =
        waited.await.map_err(|error| ServerError::TaskFailed("replaying the WAL", error))?;
    match (waited, stopped.get()) {
        ((true, consensus), _) => Ok(consensus),
        (_, Some(why)) => Err(ServerError::Stopped(why.clone())),
        (_, None) => Err(ServerError::Replay { dir: directory::raft_dir(dir) }),
    }
}

/// Starts the leader's work, which runs until `term` is cancelled. Returns the router for users and
/// agents.
pub(crate) async fn begin(
    ctx: &ServerContext,
    base: &BaseContext,
    tracker: &TaskTracker,
    term: &CancellationToken,
) -> axum::Router {
    versions::begin(&ctx.replicated).await;
    if let Some(token) = &base.identity.first_token {
        store_initial_admin_token(ctx, token).await;
    }
    controllers::start(&ctx.controller_context(), tracker, term);
    crate::ci::start(ctx, tracker, term);
    let summaries = crate::api::experiments::summaries::run(ctx.clone(), term.clone());
    drop(task::spawn("metric summaries", tracker.track_future(summaries)));
    let closed =
        close_tracking(ctx.tracking.clone(), Arc::clone(&base.leader_tracking), term.clone());
    drop(task::spawn("tracking", tracker.track_future(closed)));
    routes(ctx, base)
}

/// Keeps a leader's tracking store in `slot` until its term ends, then closes it. A standalone
/// coordinator can still commit at that point.
async fn close_tracking(
    tracking: TrackingStore,
    slot: Arc<ArcSwapOption<TrackingStore>>,
    term: CancellationToken,
) {
    let own = Some(Arc::new(tracking.clone()));
    slot.store(own.clone());
    term.cancelled().await;
    // A later term may have taken the slot already.
    drop(slot.compare_and_swap(&own, None));
    tracking.close().await;
}

impl RunningServer {
    #[cfg(test)]
    pub(crate) fn ctx(&self) -> ServerContext {
        self.base.ctx()
    }

    /// Returns the URL of the web UI.
    pub fn page(&self) -> &str {
        &self.base.group.page
    }

    /// Serves until shutdown is requested or a restart is needed, then drains open requests.
    pub async fn wait(self) -> Result<ShutdownReason, ServerError> {
        let Self { serving, tracker, stop, asked, stopped, base, .. } = self;
        let mut serving = serving;
        tokio::select! {
            // Cancel-safe: the join handle is only borrowed, and is used again below.
            ended = &mut serving => match ended {
                // The server task may see the stop signal first.
                Ok(result) => result.map_err(ServerError::Serve)?,
                Err(error) => return Err(ServerError::TaskFailed("serving", error)),
            },
            () = stop.cancelled() => {}
        }
        tracker.close();
        // Follow streams and agent sessions never end by themselves, so abort them after the grace
        // period.
        let _ = tokio::time::timeout(DRAIN, tracker.wait()).await;
        serving.abort();
        base.replicated.close().await;
        match stopped.get() {
            Some(why) => Err(ServerError::Stopped(why.clone())),
            None if base.blob_migration.is_done() && !asked.is_cancelled() => {
                Ok(ShutdownReason::BeginsAnew)
            }
            None => Ok(ShutdownReason::Stopped),
        }
    }
}

/// Builds the hook for fatal consensus errors. If nothing may be written any more, it calls
/// `abort`. If an entry cannot be applied, as when the binary is too old for its log, it shuts down
/// cleanly and records why.
fn on_fatal(
    abort: FatalHook,
    stopped: &Arc<OnceLock<String>>,
    stop: &CancellationToken,
) -> FatalHook {
    let (stopped, stop) = (Arc::clone(stopped), stop.clone());
    Arc::new(move |fatal| match fatal {
        FatalError::CannotApply { .. } => {
            tracing::error!(error = %fatal, "fatal consensus error; stopping the coordinator");
            let _ = stopped.set(fatal.to_string());
            stop.cancel();
        }
        FatalError::Disk { .. } | FatalError::Broken(_) => abort(fatal),
    })
}

/// Shuts down cleanly if another coordinator reports that this one's disk was rolled back.
async fn stop_on_disk_rollback(
    links: PeerTransport,
    stopped: Arc<OnceLock<String>>,
    stop: CancellationToken,
) {
    if stop.run_until_cancelled(links.wait_for_rollback_report()).await.is_some()
        && let Some(why) = links.put_back()
    {
        tracing::error!(%why, "a peer reported a disk rollback; stopping the coordinator");
        let _ = stopped.set(why);
        stop.cancel();
    }
}

/// Stores the admin token that `server init` generated, if it is not in the state yet.
async fn store_initial_admin_token(ctx: &ServerContext, (id, hash): &(String, Digest)) {
    if ctx.replicated.local_view().state.tokens.contains_key(id) {
        return;
    }
    let command = CreateToken {
        id: id.clone(),
        kind: TokenKind::User,
        name: "admin".to_owned(),
        hash: *hash,
        ttl: None,
        principal: "server init".to_owned(),
    };
    if let Err(error) = ctx.replicated.propose(Command::CreateToken(command)).await {
        tracing::error!(%error, "failed to store the initial admin token; restart the server");
    }
}
