//! Starts and stops a coordinator: opens its stores, builds its context and routes, and spawns its background tasks.

mod base_context;
mod blob_store;
mod consensus;
mod error;
mod leader_tasks;
mod leadership;
mod lost_revocations;
mod peer_listener;
mod recovery;
mod rehearsal;
mod request_body;
pub(crate) mod routes;
mod running_server;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use arc_swap::ArcSwap;
use runyard_ci::repositories::access::RepositoryAccess;
use runyard_cluster::blob_migration_state::BlobMigration;
use runyard_cluster::certificate_renewal::{self, CertificateSubject, ListenerCertificate};
use runyard_cluster::local_health::disks::DiskMonitor;
use runyard_cluster::{authority_updates, raise, versions};
use runyard_datadir::blob_dir::remove_setting;
use runyard_datadir::directory::{self, ServerIdentity};
use runyard_datadir::error::InitError;
use runyard_datadir::shared_blob_dir::SharedBlobDirError;
use runyard_history::curves::SummaryCache;
use runyard_history::read_model_updater;
use runyard_pki::authority::CaSet;
use runyard_pki::expiry;
use runyard_pki::identity::ClusterIdentity;
use runyard_pki::keyring::EncryptionKeyStore;
use runyard_replication::ReplicatedState;
use runyard_requests::admission::{AdmissionControl, memory};
use runyard_requests::audit::AuditLog;
use runyard_requests::metrics::counters::{self, EventCounters};
use runyard_support::{error_chain, wall_ms};
use runyard_transport::limits::{ListenerLimits, server_builder};
use runyard_transport::task::{self, blocking};
use runyard_transport::{Audience, TlsListener, listen_with_limits, raise_descriptor_limit};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::base_context::BaseContext;
pub use self::error::ServerError;
use self::leader_tasks::start_leader_tasks;
use self::recovery::recover;
pub use self::running_server::{RunningServer, ShutdownReason};
use crate::config::ServerConfig;

/// Starts a coordinator, and returns once it is serving. Cancelling `shutdown` stops it.
///
/// With a shared blob directory it can be one of several coordinators. Otherwise it is standalone.
pub async fn start(
    config: ServerConfig,
    shutdown: CancellationToken,
) -> Result<RunningServer, ServerError> {
    let has_blobs_flag = config.blobs.is_some();
    let (target, reason) = match Box::pin(try_start(config.clone(), shutdown.clone(), None)).await {
        Err(ServerError::SharedBlobDir(SharedBlobDirError::Copy { dir, source, .. }))
            if !has_blobs_flag =>
        {
            (dir, error_chain(&*source))
        }
        started => return started,
    };

    // An online blob migration could not be finished. The blobs were only copied, so the old
    // directory still has them all.
    tracing::error!(to = %target, why = %reason, "failed to move blobs; keeping the current blob directory");
    remove_setting(&config.dir)?;
    Box::pin(try_start(config, shutdown, Some((target, reason)))).await
}

/// Makes one attempt to start. `failed_move` holds the target directory and the error of a failed
/// blob migration.
async fn try_start(
    config: ServerConfig,
    shutdown: CancellationToken,
    failed_move: Option<(String, String)>,
) -> Result<RunningServer, ServerError> {
    // `shutdown` is the caller's request. `stop` also fires if the coordinator stops by itself.
    let stop = shutdown.child_token();
    let settings = config.clone();
    let shared_location = blocking(move || blob_store::shared_location(&settings))
        .await
        .map_err(ServerError::task_failed("opening the blob store"))??;

    // Raise the limit before the listener derives its connection limit from it.
    let descriptors = raise_descriptor_limit();
    let memory_max = config.memory_bytes.unwrap_or_else(memory::limit);
    let limits = ListenerLimits::for_descriptor_limit(descriptors).capped_by_memory(memory_max);

    let stop_reason = Arc::new(OnceLock::new());
    let counters = Arc::<EventCounters>::default();
    let recovered =
        recover(&config, shared_location, Arc::clone(&counters), &stop_reason, &stop).await?;

    let (listener, certificate) =
        listen_for_clients(&config, &recovered.authorities, limits).await?;
    let address = listener.local_addr();
    let cluster = Arc::new(cluster_identity(
        &config,
        address,
        &recovered.identity,
        recovered.status.identity.generation,
        recovered.authorities,
        recovered.key_store,
    ));

    let read_model = recovered.read_model.await.map(Arc::new);
    let read_model = read_model.map_err(ServerError::task_failed("opening the read model"))?;
    let peer_transport = recovered.peer_listener.as_ref().map(|peers| &peers.transport);
    let base = BaseContext {
        data_dir: config.dir.clone(),
        replicated: ReplicatedState::new(recovered.consensus, recovered.published),
        identity: Arc::clone(&cluster),
        store: Arc::new(recovered.store),
        leader_tracking: Arc::default(),
        server_identity: recovered.identity,
        audit: Arc::new(open_audit_log(&config.dir)?),
        admission: Arc::new(AdmissionControl::for_memory_limit(memory_max)),
        disks: Arc::new(DiskMonitor::with_read_model(&read_model)),
        read_model,
        metric_summaries: Arc::new(SummaryCache::new(config.dir.join("metric-summaries"))),
        auth_failures: Arc::default(),
        counters,
        blob_migration: Arc::new(
            BlobMigration::new(config.dir.clone(), config.peer_listen, stop.clone())
                .with_store_number(recovered.blob_migration_number)
                .with_startup_failure(failed_move),
        ),
        repository_access: Arc::new(RepositoryAccess::new(
            config.dir.join("repositories"),
            cluster,
        )),
        node_timeouts: config.node_timeouts,
        // The git commit that this binary was built from.
        commit: config.commit,
        peer_transport: peer_transport.cloned(),
        peer_address: peer_transport.map(|transport| transport.local_peer().address.clone()),
    };

    let (ctx, dir) = (base.ctx(), config.dir.clone());
    blocking(move || {
        versions::pre_upgrade_backup(&ctx.replicated, &ctx.store, &ctx.identity, &dir)
    })
    .await
    .map_err(ServerError::task_failed("creating the pre-upgrade backup"))??;
    lost_revocations::repeat(&base).await?;

    let state_version = base.replicated.local_view().state.version;
    let tracker = TaskTracker::new();
    let peer_address = recovered.peer_listener.as_ref().map(|peers| peers.listener.local_addr());
    let (router, stop) = match recovered.peer_listener {
        None => {
            let ctx = base.take_over(recovered.status.term).await?;
            raise::raise(&ctx.replicated, base.identity.peer_id).await?;
            (start_leader_tasks(&ctx, &base, &tracker, &stop).await, stop)
        }
        Some(peers) => {
            peers.serve(&base, recovered.leaders, &tracker, listener.control(), stop).await?
        }
    };
    start_background_tasks(&base, config.dir, certificate, &tracker, &stop);
    let snapshots = versions::snapshot_after_raises(base.replicated.clone(), state_version);
    let snapshots = stop.clone().run_until_cancelled_owned(snapshots);
    drop(task::spawn("version-snapshots", async move {
        snapshots.await;
    }));

    let router = router.layer(axum::middleware::map_request(request_body::read_ahead));
    let stopping = stop.clone();
    let serving = task::spawn("serve", async move {
        server_builder()
            .add_routes(tonic::service::Routes::from(router))
            .serve_with_incoming_shutdown(listener, async move { stopping.cancelled().await })
            .await
    });
    tracing::info!(%address, group = base.identity.cluster_id, "serving");
    Ok(RunningServer { address, peer_address, serving, tracker, stop, shutdown, stop_reason, base })
}

/// Opens the listener for users and agents, with a new server certificate.
async fn listen_for_clients(
    config: &ServerConfig,
    authorities: &CaSet,
    limits: ListenerLimits,
) -> Result<(TlsListener, ListenerCertificate), ServerError> {
    let mut hosts = config.hosts.clone();
    hosts.push(config.listen.ip().to_string());
    hosts.push("localhost".to_owned());
    let tls = authorities.issue_server(&hosts, SystemTime::now())?;

    let listener =
        listen_with_limits(config.listen, Audience::UsersAndAgents, &tls, limits).await?;
    let certificate =
        ListenerCertificate::new(CertificateSubject::Server(hosts), listener.control(), &tls)?;
    Ok((listener, certificate))
}

/// Builds the cluster's identity for a coordinator that listens at `address`.
fn cluster_identity(
    config: &ServerConfig,
    address: SocketAddr,
    identity: &ServerIdentity,
    generation: u64,
    authorities: CaSet,
    key_store: EncryptionKeyStore,
) -> ClusterIdentity {
    let host = config.hosts.first().cloned().unwrap_or_else(|| address.ip().to_string());
    ClusterIdentity {
        authorities: ArcSwap::from_pointee(authorities),
        key_store,
        cluster_id: identity.cluster_id.clone(),
        peer_id: identity.peer,
        generation,
        addresses: if config.hosts.is_empty() {
            vec![format!("{host}:{}", address.port())]
        } else {
            config.hosts.iter().map(|host| format!("{host}:{}", address.port())).collect()
        },
        web_url: format!("https://{host}:{}/", address.port()),
        executable: config.program.clone(),
        started_ms: wall_ms(),
        certificates: Default::default(),
    }
}

/// Opens the audit log in the coordinator's directory.
fn open_audit_log(dir: &Path) -> Result<AuditLog, InitError> {
    let dir = dir.join("audit");
    AuditLog::open(dir.clone()).map_err(InitError::io(&dir))
}

/// Starts the tasks that run on every coordinator, whether or not it leads.
fn start_background_tasks(
    base: &BaseContext,
    dir: PathBuf,
    certificate: ListenerCertificate,
    tracker: &TaskTracker,
    stop: &CancellationToken,
) {
    let wal_dir = directory::raft_dir(&dir);
    let monitor_disks = Arc::clone(&base.disks).run(wal_dir, Arc::clone(&base.store), stop.clone());
    drop(task::spawn("disks", tracker.track_future(monitor_disks)));

    // Followers maintain the read model too, because they may have to take over and building it is
    // slow.
    let update_read_model = read_model_updater::keep_updated(
        base.ctx().history_context(),
        base.identity.id_and_generation(),
        stop.clone(),
    );
    drop(task::spawn("read-model", tracker.track_future(update_read_model)));
    let count_events =
        counters::count_events(Arc::clone(&base.counters), base.replicated.clone(), stop.clone());
    drop(task::spawn("tally", tracker.track_future(count_events)));

    let warn_of_expiry = expiry::warn_daily(Arc::clone(&base.identity), stop.clone());
    drop(task::spawn("expiry", tracker.track_future(warn_of_expiry)));
    let renew_certificate =
        certificate_renewal::run(certificate, Arc::clone(&base.identity), stop.clone());
    drop(task::spawn("certificate", tracker.track_future(renew_certificate)));
    let update_authorities = authority_updates::follow(
        base.replicated.clone(),
        Arc::clone(&base.identity),
        dir,
        stop.clone(),
    );
    drop(task::spawn("authority", tracker.track_future(update_authorities)));
}
