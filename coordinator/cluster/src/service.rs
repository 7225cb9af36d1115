//! The gRPC service that other coordinators call.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use runyard_pki::identity::ClusterIdentity;
use runyard_proto::peer::peer_server::Peer;
use runyard_proto::peer::{
    Announced, Announcement, CertificatesRequest, CheckBlobsRequest, CheckedBlobs, CollectionHeld,
    Delivered, DigestRequest, Envelope, HoldCollectionRequest, ReachRequest, Reached, RenewRequest,
    Renewed, ShownCertificates, SnapshotChunk, SnapshotRequest, StateDigest,
};
use runyard_proto::v1::{AuditEntry, AuditRequest};
use runyard_replication::{ReplicatedState, state_digest};
use runyard_requests::audit::AuditLog;
use runyard_requests::audit::stream::stream_dir;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::old_programs::unsupported_release;
use runyard_state::{Command, SetPeer};
use runyard_support::VERSION;
use runyard_transport::task::blocking;
use runyard_transport::{ClientIdentity, ConnectInfo};
use tokio::time::{Instant, timeout};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::clock_gossip::ClockGossipReceiver;
use crate::context::ClusterContext;
use crate::handshake::PeerHandshakeError;
use crate::membership::has_left;
use crate::raft_transport::{PeerTransport, snapshots};
use crate::{blob_migration, collection_hold, removed_members, rollback_detection};

/// How long a digest request waits for this peer to reach the leader's index and snapshot its state
/// there.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// Implements the `Peer` service on the peer port.
#[derive(Debug, Clone)]
pub struct PeerService {
    transport: PeerTransport,
    replicated: ReplicatedState,
    clock_gossip: ClockGossipReceiver,
    audit: Arc<AuditLog>,
    identity: Arc<ClusterIdentity>,
    ctx: ClusterContext,
}

impl PeerService {
    pub fn new(transport: PeerTransport, ctx: &ClusterContext) -> Self {
        Self {
            transport,
            replicated: ctx.replicated.clone(),
            clock_gossip: ClockGossipReceiver::new(ctx.replicated.clone()),
            audit: Arc::clone(&ctx.audit),
            identity: Arc::clone(&ctx.identity),
            ctx: ctx.clone(),
        }
    }

    /// Returns the calling peer's ID from its certificate. Rejects peers that have left the
    /// cluster or are too old.
    fn authenticate_peer<T>(&self, request: &Request<T>) -> Result<u64, Status> {
        let info = ConnectInfo::from_request(request);
        let Some(ConnectInfo { identity: ClientIdentity::Peer { id, .. }, .. }) = info else {
            return Err(Status::permission_denied(
                "only peers of the cluster may use this service",
            ));
        };
        if has_left(&self.replicated, *id) {
            return Err(refuse(&PeerHandshakeError::Removed { peer: *id }));
        }
        let user_agent = request.metadata().get("user-agent");
        if let Some(release) = user_agent.and_then(|it| unsupported_release(it.as_encoded_bytes()))
        {
            return Err(refuse(&PeerHandshakeError::TooOld { peer: *id, release }));
        }
        Ok(*id)
    }

    fn accept_hello(&self, hello: &Envelope, peer: u64) -> Result<(), PeerHandshakeError> {
        let is_removed = has_left(&self.replicated, peer);
        let validate = |last_progress| {
            self.transport.local_peer().validate_hello(hello, peer, last_progress, is_removed)
        };
        self.transport.peer_progress().record_hello(peer, validate)?;
        self.transport.record_peer_hello(peer);
        self.transport.address_book().record_address(peer, &hello.address);
        Ok(())
    }
}

fn refuse(error: &PeerHandshakeError) -> Status {
    tracing::error!(why = %error, "peer rejected");
    match error {
        PeerHandshakeError::Removed { .. } => removed_members::refusal(error.to_string()),
        PeerHandshakeError::Behind { .. } => rollback_detection::refusal(error.to_string()),
        _ => Status::permission_denied(error.to_string()),
    }
}

runyard_requests::grpc_service!(
    impl Peer for PeerService {
        type SnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotChunk, Status>> + Send>>;
        type AuditStream = ReceiverStream<Result<AuditEntry, Status>>;
        type HoldCollectionStream = Pin<Box<dyn Stream<Item = Result<CollectionHeld, Status>> + Send>>;




        /// Holds up garbage collection of blobs for the calling peer.
        async fn hold_collection(
            &self,
            request: Request<HoldCollectionRequest>,
        ) -> Result<Response<Self::HoldCollectionStream>, Status> {
            self.authenticate_peer(&request)?;
            Ok(Response::new(Box::pin(collection_hold::grant(&self.ctx).await?)))
        }

        async fn check_blobs(
            &self,
            request: Request<CheckBlobsRequest>,
        ) -> Result<Response<CheckedBlobs>, Status> {
            self.authenticate_peer(&request)?;
            blob_migration::answer_check(&self.ctx, request.into_inner().target)
                .await
                .map(Response::new)
        }

        async fn audit(
            &self,
            request: Request<AuditRequest>,
        ) -> Result<Response<Self::AuditStream>, Status> {
            self.authenticate_peer(&request)?;
            let entries =
                stream_dir(self.audit.dir(), self.transport.local_peer().peer, request.get_ref())?;
            Ok(Response::new(ReceiverStream::new(entries)))
        }

        async fn deliver(
            &self,
            request: Request<Streaming<Envelope>>,
        ) -> Result<Response<Delivered>, Status> {
            let peer = self.authenticate_peer(&request)?;
            let mut envelopes = request.into_inner();
            let hello =
                envelopes.message().await?.ok_or_else(|| refuse(&PeerHandshakeError::NoHello))?;
            self.accept_hello(&hello, peer).map_err(|error| refuse(&error))?;
            // A peer sends log entries on a second stream, so the first carries everything else.
            let is_heartbeat_stream = !hello.is_second;
            if is_heartbeat_stream {
                // The peer's earlier responses may have been lost with its previous stream, so have
                // Raft retransmit.
                self.transport.report_unreachable(peer);
            }

            let mut received = 0;
            while let Some(envelope) = envelopes.message().await? {
                // This peer may still be greeting the others at startup. Wait rather than reject,
                // because the caller would back off.
                let raft_input = self.transport.wait_for_raft_input_sender().await;
                let raft_input = raft_input.ok_or_else(|| {
                    Status::unavailable("this coordinator is not participating in consensus")
                })?;
                // The caller may have been removed since its hello without knowing it, because no peer
                // sends it anything.
                if has_left(&self.replicated, peer) {
                    return Err(refuse(&PeerHandshakeError::Removed { peer }));
                }

                if is_heartbeat_stream {
                    let committed_index = envelope.kept_index;
                    self.transport.peer_progress().advance_index(peer, committed_index);
                    self.clock_gossip.record_readings(peer, &envelope);
                    self.transport.peer_health().record(peer, &envelope, Instant::now());
                }
                raft_input.receive(envelope.message.into());
                received += 1;
            }

            // A stream with only a hello is the greeting that a peer sends at startup.
            if received == 0 {
                self.transport.notify_peer_started();
            }
            Ok(Response::new(Delivered { received }))
        }

        async fn snapshot(
            &self,
            request: Request<SnapshotRequest>,
        ) -> Result<Response<Self::SnapshotStream>, Status> {
            let peer = self.authenticate_peer(&request)?;
            let chunks = snapshots::serve(self.transport.clone(), peer, request.get_ref())?;
            Ok(Response::new(Box::pin(ReceiverStream::new(chunks))))
        }

        async fn announce(
            &self,
            request: Request<Announcement>,
        ) -> Result<Response<Announced>, Status> {
            let peer = self.authenticate_peer(&request)?;
            // `address` is for other coordinators, and `addresses` are for users and agents.
            let Announcement { address, addresses, version, state_version } = request.into_inner();
            let command = SetPeer { peer, address, addresses, version, state_version };
            self.replicated.propose(Command::SetPeer(command)).await.map_err(proposal_status)?;
            Ok(Response::new(Announced {}))
        }

        async fn digest(
            &self,
            request: Request<DigestRequest>,
        ) -> Result<Response<StateDigest>, Status> {
            self.authenticate_peer(&request)?;
            let index = request.get_ref().index;
            let snapshot =
                timeout(SNAPSHOT_TIMEOUT, self.replicated.consistency_snapshots().take(index))
                    .await
                    .ok()
                    .flatten();
            let snapshot = snapshot.ok_or_else(|| {
                Status::unavailable(format!("no copy of the state at index {index} is available"))
            })?;

            let digest = blocking(move || state_digest(&snapshot.state))
                .await
                .map_err(runyard_requests::grpc_status::task_failed("compute the state digest"))?;
            Ok(Response::new(StateDigest {
                digest: digest.as_bytes().to_vec().into(),
                version: VERSION.to_owned(),
            }))
        }

        async fn renew(&self, request: Request<RenewRequest>) -> Result<Response<Renewed>, Status> {
            self.authenticate_peer(&request)?;
            let valid_until_ms =
                self.identity.certificates.renew().await.map_err(Status::unavailable)?;
            Ok(Response::new(Renewed { until_ms: valid_until_ms }))
        }

        async fn certificates(
            &self,
            request: Request<CertificatesRequest>,
        ) -> Result<Response<ShownCertificates>, Status> {
            self.authenticate_peer(&request)?;
            Ok(Response::new(self.identity.certificates.presented()))
        }

        /// Succeeds if this peer could take over as the leader.
        async fn reach(&self, request: Request<ReachRequest>) -> Result<Response<Reached>, Status> {
            self.authenticate_peer(&request)?;
            if self.transport.can_lead(&self.replicated.raft_status().members.voters) {
                Ok(Response::new(Reached {}))
            } else {
                Err(Status::unavailable("this coordinator is not eligible to lead either"))
            }
        }
    }
);

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use runyard_transport::ca::Ca;

    use super::*;
    use crate::handshake::LocalPeer;
    use crate::testing::TestPeer;

    #[tokio::test]
    async fn peer_before_0_6_is_refused_with_the_remedy() {
        let (leader, dir) = (TestPeer::new().await, tempfile::tempdir().expect("a folder"));
        let ca = Ca::create("test", SystemTime::now()).expect("a CA");
        let local = LocalPeer { cluster_id: 7, generation: 1, peer: 1, address: String::new() };
        let tls = ca.issue_peer(1, SystemTime::now()).expect("issued");
        let service = PeerService::new(PeerTransport::new(local, tls, dir.path()), &leader.ctx);
        let authenticate = |user_agent: &str| {
            let mut request = Request::new(());
            request.metadata_mut().insert("user-agent", user_agent.parse().expect("a value"));
            request.extensions_mut().insert(ConnectInfo {
                peer_addr: "10.0.0.2:7444".parse().expect("an address"),
                identity: ClientIdentity::Peer {
                    id: 2,
                    fingerprint: runyard_types::Digest::of(b"a key"),
                },
                not_after_ms: None,
            });
            service.authenticate_peer(&request)
        };

        assert_eq!(authenticate("runyard/0.6.0 tonic/0.14.9").ok(), Some(2));
        let refusal = authenticate("runyard/0.5.0 tonic/0.14.9").expect_err("it is too old");
        assert!(refusal.message().ends_with("upgrade all coordinators together"), "{refusal}");
    }
}
