//! Serves the peer port, and starts the background tasks of a coordinator that can have peers.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use runyard_consensus::OsDisk;
use runyard_datadir::directory::{self, ServerIdentity};
use runyard_pki::authority::CaSet;
use runyard_proto::peer::peer_server::PeerServer;
use runyard_transport::limits::{MESSAGE_BYTES_MAX, server};
use runyard_transport::{Audience, ListenerControl, TlsListener, listen, task};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{BaseContext, ServerError, leadership, routes};
use crate::audit::shared_copies::{self, AuditLocation};
use crate::cluster::announce::announce;
use crate::cluster::certificate_renewal::{
    self, CertRenewalError, CertificateSubject, ListenerCertificate,
};
use crate::cluster::handshake::LocalPeer;
use crate::cluster::leader_eligibility::LeaderEligibility;
use crate::cluster::raft_transport::PeerTransport;
use crate::cluster::router::{LeaderInfo, LeaderRouter, hand_over};
use crate::cluster::service::PeerService;
use crate::cluster::{blob_follower, blob_migration, client_drain};
use crate::config::ServerConfig;

/// Maximum number of concurrent forwarded requests on one peer connection.
const FORWARDED_MAX: u32 = 1 << 16;
/// How long a stopping leader waits for the newest stage cache entries to reach a bucket.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// The listener for incoming peer connections and the transport for outgoing ones.
pub(super) struct PeerListener {
    pub(super) listener: TlsListener,
    certificate: ListenerCertificate,
    pub(super) links: PeerTransport,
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
        let own = LocalPeer {
            group: directory::cluster_id_number(&identity.group),
            generation: runyard_consensus::identity(&directory::raft_dir(&config.dir), &OsDisk)
                .map_err(|source| ServerError::Consensus {
                    dir: config.dir.clone(),
                    source: Box::new(source),
                })?
                .generation,
            peer: identity.peer,
            address: format!("{host}:{}", address.port()),
        };
        let links = PeerTransport::new(own, tls.clone(), &config.dir);
        let certificate = ListenerCertificate::new(
            CertificateSubject::Peer(links.clone()),
            listener.reloader(),
            &tls,
        )?;
        Ok(Self { listener, certificate, links })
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
        door: ListenerControl,
        stop: CancellationToken,
    ) -> Result<(axum::Router, CancellationToken), ServerError> {
        let Self { listener, certificate, links } = self;
        let closing = CancellationToken::new();
        let (reads, reach) = (
            routes::follower_reads(&base.ctx()),
            LeaderEligibility::new(links.clone(), base.store.location()),
        );
        let switch = LeaderRouter::new(links.clone(), reads, &base.ctx().cluster_context());
        let service = PeerService::new(links.clone(), &base.ctx().cluster_context());
        let service = PeerServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let peers = tonic::service::Routes::new(service).into_axum_router();
        let peers = peers.fallback_service(switch.router());
        let stopping = closing.clone();
        drop(task::spawn("serve-peers", async move {
            let served = server()
                // A peer forwards all of its clients' requests over a few connections.
                .max_concurrent_streams(FORWARDED_MAX)
                .add_routes(tonic::service::Routes::from(peers))
                .serve_with_incoming_shutdown(listener, async move { stopping.cancelled().await })
                .await;
            if let Err(error) = served {
                tracing::error!(%error, "failed to serve peers");
            }
        }));
        // Greet only after serving has begun, so that two peers that start together do not wait for
        // each other.
        links.greet(&base.replicated.status()).await;
        if let Some(why) = links.put_back() {
            closing.cancel();
            return Err(ServerError::Stopped(why));
        }
        links.attach(&base.replicated, &base.disks);
        let (close, replicated, mut seen) =
            (closing.clone(), base.replicated.clone(), leaders.clone());
        let (store, tracking) = (Arc::clone(&base.store), Arc::clone(&base.leader_tracking));
        drop(task::spawn("hand-over", async move {
            stop.cancelled().await;
            // A failure only costs cache misses.
            let flushed = tokio::task::spawn_blocking(move || store.flush_actions());
            let _ = tokio::time::timeout(FLUSH_MAX, flushed).await;
            if let Some(tracking) = tracking.load_full() {
                crate::tracking::prepare_hand_over(&tracking).await;
            }
            hand_over(&replicated, &mut seen).await;
            close.cancel();
        }));
        let heard = Arc::clone(links.heard()).keep(closing.clone());
        drop(task::spawn("heard-logs", tracker.track_future(heard)));
        let door = client_drain::run(door, leaders.clone(), links.clone(), closing.clone());
        drop(task::spawn("door", tracker.track_future(door)));
        let renewed =
            certificate_renewal::run(certificate, Arc::clone(&base.group), closing.clone());
        drop(task::spawn("peer-certificate", tracker.track_future(renewed)));
        let announced =
            announce(links, base.replicated.clone(), Arc::clone(&base.group), closing.clone());
        drop(task::spawn("announce", tracker.track_future(announced)));
        let followed = blob_follower::follow(Arc::clone(&base.store), closing.clone());
        drop(task::spawn("follow-blobs", tracker.track_future(followed)));
        let followed = blob_migration::follow_moves(base.ctx().cluster_context());
        drop(task::spawn("follow-blob-moves", tracker.track_future(followed)));
        let beside = AuditLocation::of_copy(base.store.side_files(), base.group.peer);
        let copied = shared_copies::mirror_audit_log(&base.audit, beside, closing.clone());
        drop(task::spawn("audit-copies", tracker.track_future(copied)));
        let reached = reach.clone().keep(Arc::clone(&base.store), closing.clone());
        drop(task::spawn("reach-blobs", tracker.track_future(reached)));
        let seat = leadership::run(base.clone(), switch.clone(), reach, leaders, closing.clone());
        drop(task::spawn("seat", tracker.track_future(seat)));
        Ok((switch.router(), closing))
    }
}
