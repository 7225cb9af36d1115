//! Serves the peer port, and starts the background tasks of a coordinator that can have peers.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use runyard_cluster::announce::announce;
use runyard_cluster::certificate_renewal::{
    self, CertRenewalError, CertificateSubject, ListenerCertificate,
};
use runyard_cluster::handshake::LocalPeer;
use runyard_cluster::leader_eligibility::LeaderEligibility;
use runyard_cluster::local_health::store_ownership;
use runyard_cluster::raft_transport::PeerTransport;
use runyard_cluster::router::{LeaderInfo, LeaderRouter, hand_over_leadership};
use runyard_cluster::service::PeerService;
use runyard_cluster::{blob_follower, blob_migration, client_drain};
use runyard_consensus::OsDisk;
use runyard_datadir::directory::{self, ServerIdentity};
use runyard_pki::authority::CaSet;
use runyard_proto::peer::peer_server::PeerServer;
use runyard_requests::audit::shared_copies::{self, AuditLocation};
use runyard_transport::limits::{MESSAGE_BYTES_MAX, server_builder};
use runyard_transport::{Audience, ListenerControl, TlsListener, listen, task};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::base_context::BaseContext;
use super::{ServerError, leadership, routes};
use crate::config::ServerConfig;

/// Maximum number of concurrent forwarded requests on one peer connection.
const FORWARDED_REQUESTS_MAX: u32 = 1 << 16;
/// How long a stopping leader waits for the newest stage cache entries to reach a bucket.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The listener for incoming peer connections and the transport for outgoing ones.
pub(super) struct PeerListener {
    pub(super) listener: TlsListener,
    certificate: ListenerCertificate,
    pub(super) transport: PeerTransport,
}

impl PeerListener {
    pub(super) async fn open(
        config: &ServerConfig,
        identity: &ServerIdentity,
        authorities: &CaSet,
    ) -> Result<Self, ServerError> {
        let tls = authorities.issue_peer(identity.peer, SystemTime::now())?;
        let listener = listen(config.peer_listen, Audience::Peers, &tls).await?;

        let address = listener.local_addr();
        let host = config.hosts.first().cloned().unwrap_or_else(|| address.ip().to_string());
        let local_peer = LocalPeer {
            cluster_id: directory::cluster_id_number(&identity.cluster_id),
            generation: runyard_consensus::identity(&directory::raft_dir(&config.dir), &OsDisk)
                .map_err(|source| ServerError::Consensus {
                    dir: config.dir.clone(),
                    source: Box::new(source),
                })?
                .generation,
            peer: identity.peer,
            address: format!("{host}:{}", address.port()),
        };

        let transport = PeerTransport::new(local_peer, tls.clone(), &config.dir);
        let certificate = ListenerCertificate::new(
            CertificateSubject::Peer(transport.clone()),
            listener.control(),
            &tls,
        )?;
        Ok(Self { listener, certificate, transport })
    }

    /// Reissues the peer certificate from `authorities`, which are newer than the CAs stored on
    /// disk.
    pub(super) fn reissue_peer_certificate(
        &mut self,
        authorities: &CaSet,
    ) -> Result<(), CertRenewalError> {
        self.certificate.renew(authorities, SystemTime::now())
    }

    /// Starts serving other peers and following Raft's leader changes.
    ///
    /// Returns the router for users and agents, and the token that stops it. That token is
    /// cancelled after `stop`, once leadership has been handed over.
    ///
    /// # Errors
    ///
    /// Fails if another peer reports that this peer's disk was rolled back.
    pub(super) async fn serve(
        self,
        base: &BaseContext,
        leaders: watch::Receiver<LeaderInfo>,
        tracker: &TaskTracker,
        client_listener: ListenerControl,
        stop: CancellationToken,
    ) -> Result<(axum::Router, CancellationToken), ServerError> {
        let Self { listener, certificate, transport } = self;
        let closing = CancellationToken::new();
        let reads = routes::follower_reads(&base.ctx());
        let eligibility = LeaderEligibility::new(transport.clone(), base.store.location());
        let router = LeaderRouter::new(transport.clone(), reads, &base.ctx().cluster_context());

        let service = PeerService::new(transport.clone(), &base.ctx().cluster_context());
        let service = PeerServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let peer_routes = tonic::service::Routes::new(service).into_axum_router();
        let peer_routes = peer_routes.fallback_service(router.router());
        let stopping = closing.clone();
        drop(task::spawn("serve-peers", async move {
            let served = server_builder()
                // A peer forwards all of its clients' requests over a few connections.
                .max_concurrent_streams(FORWARDED_REQUESTS_MAX)
                .add_routes(tonic::service::Routes::from(peer_routes))
                .serve_with_incoming_shutdown(listener, async move { stopping.cancelled().await })
                .await;
            if let Err(error) = served {
                tracing::error!(%error, "failed to serve peers");
            }
        }));

        // Greet only after serving has begun, so that two peers that start together do not wait for
        // each other.
        transport.greet_peers(&base.replicated.raft_status()).await;
        if let Some(reason) = transport.disk_rollback_message() {
            closing.cancel();
            return Err(ServerError::Stopped(reason));
        }
        transport.attach(&base.replicated, &base.disks);

        let handed_over = closing.clone();
        let replicated = base.replicated.clone();
        let mut leader_changes = leaders.clone();
        let (store, tracking) = (Arc::clone(&base.store), Arc::clone(&base.leader_tracking));
        drop(task::spawn("hand-over", async move {
            stop.cancelled().await;
            // A failure only costs cache misses.
            let flushed = task::blocking(move || store.flush_stage_cache());
            let _ = tokio::time::timeout(FLUSH_TIMEOUT, flushed).await;
            if let Some(tracking) = tracking.load_full() {
                runyard_mlflow::tracking::prepare_hand_over(&tracking).await;
            }
            hand_over_leadership(&replicated, &mut leader_changes).await;
            handed_over.cancel();
        }));

        // The peers' last known log positions, which reveal a disk that was rolled back.
        let save_progress =
            Arc::clone(transport.peer_progress()).save_periodically(closing.clone());
        drop(task::spawn("heard-logs", tracker.track_future(save_progress)));
        let drain =
            client_drain::run(client_listener, leaders.clone(), transport.clone(), closing.clone());
        drop(task::spawn("door", tracker.track_future(drain)));
        let renewal =
            certificate_renewal::run(certificate, Arc::clone(&base.identity), closing.clone());
        drop(task::spawn("peer-certificate", tracker.track_future(renewal)));
        let announcement = announce(
            transport,
            base.replicated.clone(),
            Arc::clone(&base.identity),
            closing.clone(),
        );
        drop(task::spawn("announce", tracker.track_future(announcement)));

        let follow_blobs = blob_follower::follow(Arc::clone(&base.store), closing.clone());
        drop(task::spawn("follow-blobs", tracker.track_future(follow_blobs)));
        let answer_calls = store_ownership::answer_roll_calls(Arc::clone(&base.store));
        let answer_calls = closing.clone().run_until_cancelled_owned(answer_calls);
        drop(task::spawn("roll-call", async move {
            answer_calls.await;
        }));
        let follow_moves = blob_migration::follow_blob_migrations(base.ctx().cluster_context());
        drop(task::spawn("follow-blob-moves", tracker.track_future(follow_moves)));
        let copy_location =
            AuditLocation::for_mirror(base.store.raw_files(), base.identity.peer_id);
        let mirror = shared_copies::mirror_audit_log(&base.audit, copy_location, closing.clone());
        drop(task::spawn("audit-copies", tracker.track_future(mirror)));
        let probe_store =
            eligibility.clone().monitor_blob_store(Arc::clone(&base.store), closing.clone());
        drop(task::spawn("reach-blobs", tracker.track_future(probe_store)));

        let follow_leaders =
            leadership::run(base.clone(), router.clone(), eligibility, leaders, closing.clone());
        drop(task::spawn("seat", tracker.track_future(follow_leaders)));
        Ok((router.router(), closing))
    }
}
