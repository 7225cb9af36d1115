//! Sends Raft messages to other peers, with two queues and two streams per peer.
//!
//! Log entries have their own stream. A large entry can take seconds on a slow link, and if it
//! delayed heartbeats the leader would be presumed dead.
//!
//! The transport's `rolled_back` token is cancelled when this coordinator's disk is found to have
//! reverted to an earlier state. Nothing is sent from then on.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use runyard_consensus::{OutboundMessage, PeerId, RaftRole, RaftTransport, SnapshotDownload};
use runyard_proto::peer;
use runyard_proto::peer::peer_client::PeerClient;
use runyard_transport::retry::{Backoff, is_cert_time_error, is_connect_failure};
use runyard_transport::task;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{CONNECT_TIMEOUT, PeerTransport, locked, snapshots};
use crate::clock_gossip::ClockGossipSender;
use crate::handshake::PeerProgress;
use crate::health;

/// Capacity of each send queue; further messages are dropped. Raft's in-flight limit bounds their
/// total size.
pub(super) const QUEUE_CAPACITY: usize = 1_024;
/// How long a killed process takes to close all of its sockets.
const PROCESS_EXIT_DELAY: Duration = Duration::from_millis(20);
/// Retry delays after a stream fails.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// A class of Raft messages with its own queue and connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RaftLane {
    /// Short messages: heartbeats, votes and responses.
    Heartbeats,
    Entries,
}

/// Send queues by peer and lane.
pub(super) type PeerQueues = BTreeMap<(u64, RaftLane), mpsc::Sender<Vec<u8>>>;

impl PeerTransport {
    /// Probes a peer after its stream failed. A refused connection means that its process has
    /// exited, which reveals the failure long before a timeout would.
    pub(super) async fn probe_failed_peer(&self, peer: u64) {
        let Some(address) = self.0.address_book.address(peer) else {
            return self.report_unreachable(peer);
        };
        let connect = async || {
            let result = timeout(CONNECT_TIMEOUT, TcpStream::connect(&address)).await;
            result.map(|result| result.map(drop).map_err(|error| error.kind()))
        };

        let mut result = connect().await;
        // An exiting process may close its connections before its listening port, so probe again. A
        // follower sends nothing that would reveal the exit later.
        if matches!(result, Ok(Ok(()) | Err(ErrorKind::ConnectionReset))) {
            tokio::time::sleep(PROCESS_EXIT_DELAY).await;
            result = connect().await;
        }

        // The TLS alert about a certificate does not always arrive, so keep the flag for as long as
        // the port accepts connections.
        if result != Ok(Ok(())) {
            self.set_cert_time_error(peer, false);
        }
        if result != Ok(Err(ErrorKind::ConnectionRefused)) {
            return self.report_unreachable(peer);
        }

        self.record_peer_exit(peer);
        if let Some(input_sender) = self.raft_input() {
            input_sender.report_peer_exited(PeerId(peer));
        }
    }

    /// Spawns a task from any thread, outside the tracing span of the caller that happens to be
    /// stepping consensus.
    fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let _entered = self.0.runtime.enter();
        drop(tracing::info_span!(parent: None, "raft").in_scope(|| task::spawn(name, work)));
    }

    fn queue(&self, peer: u64, lane: RaftLane) -> mpsc::Sender<Vec<u8>> {
        let start_lane = || {
            let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
            self.spawn("peer-link", self.clone().run_lane(peer, lane, receiver));
            sender
        };
        locked(&self.0.queues).entry((peer, lane)).or_insert_with(start_lane).clone()
    }

    /// Sends one lane's queued messages to `peer`, reconnecting with backoff, until the coordinator
    /// stops.
    pub(super) async fn run_lane(
        self,
        peer: u64,
        lane: RaftLane,
        mut queue: mpsc::Receiver<Vec<u8>>,
    ) {
        let mut retries = 0_u32;
        let mut peer_started = self.0.peer_started.subscribe();
        let mut is_outage_logged = false;
        // Connect only when there is a message to send.
        while let Some(first_message) = queue.recv().await {
            if self.removal_signal().is_cancelled() || self.0.rolled_back.is_cancelled() {
                continue;
            }

            let opened_at = Instant::now();
            peer_started.mark_unchanged();
            match self.run_stream(peer, lane, first_message, &mut queue).await {
                Ok(()) => return,
                Err(status) => {
                    self.handle_peer_rejection(&status);
                    if opened_at.elapsed() > RECONNECT_BACKOFF.max {
                        retries = 0;
                        // A connect timeout also takes this long, but only the loss of an
                        // established stream is logged again.
                        if !is_connect_failure(&status) {
                            is_outage_logged = false;
                        }
                    }

                    // Use only the heartbeat lane, which is always active.
                    let is_new_cert_error = lane == RaftLane::Heartbeats
                        && is_cert_time_error(&status)
                        && self.set_cert_time_error(peer, true);
                    // Log once per outage. Also log a new certificate time error, which shows only
                    // on reconnecting.
                    if !is_outage_logged || is_new_cert_error {
                        is_outage_logged = true;
                        let peer = format_args!("{peer:016x}");
                        tracing::warn!(%peer, %status, "connection to peer failed");
                    }
                }
            }

            if lane == RaftLane::Heartbeats
                && let Some(heartbeats_ended) = locked(&self.0.heartbeat_streams).remove(&peer)
            {
                heartbeats_ended.cancel();
            }
            self.probe_failed_peer(peer).await;

            if timeout(RECONNECT_BACKOFF.delay_without_jitter(retries), peer_started.changed())
                .await
                .is_ok()
            {
                // If this is the peer that started, it serves no clients until it hears from its
                // leader, so send the queued heartbeats right away.
                continue;
            }
            retries = retries.saturating_add(1);
            // Queued messages are stale by now. Drop them and tell Raft, which retransmits.
            if std::iter::from_fn(|| queue.try_recv().ok()).count() > 0 {
                self.report_unreachable(peer);
            }
        }
    }

    async fn run_stream(
        &self,
        peer: u64,
        lane: RaftLane,
        first_message: Vec<u8>,
        queue: &mut mpsc::Receiver<Vec<u8>>,
    ) -> Result<(), Status> {
        let target = self.target(&self.address(peer)?)?;
        // A keepalive ping would time out behind a large entry, so the entries stream ends with the
        // heartbeat stream instead.
        let (channel, heartbeats_ended) = match lane {
            RaftLane::Heartbeats => (target.lazy_channel(), CancellationToken::new()),
            RaftLane::Entries => {
                let heartbeats_ended =
                    locked(&self.0.heartbeat_streams).entry(peer).or_default().clone();
                (target.lazy_for_long_messages(), heartbeats_ended)
            }
        };
        let mut client = PeerClient::new(channel);
        let (sender, receiver) = mpsc::channel(64);

        let stopping = || Status::cancelled("the coordinator is stopping");
        let progress = PeerProgress::from(&self.consensus().ok_or_else(stopping)?.status());
        // In the protocol, the heartbeat stream is the first, and the entries stream the second.
        let is_second = lane != RaftLane::Heartbeats;
        let mut hello =
            peer::Envelope { is_second, ..self.0.local_peer.hello_message(peer, progress) };
        if is_second {
            // Only the first stream's index is validated. This hello may arrive later with a lower
            // index, which older versions would mistake for a disk rollback.
            hello.durable_index = u64::MAX;
        }

        let clocks = self.0.clocks.get().ok_or_else(stopping)?;
        let mut clock_gossip = ClockGossipSender::new(Arc::clone(clocks), peer);
        let disks = self.0.disks.get().ok_or_else(stopping)?;
        let mut health_gossip = health::HealthGossipSender::new(Arc::clone(disks));

        // This future ends only when the coordinator stops. The RPC itself reports a broken stream.
        let send_messages = async move {
            let _ = sender.send(hello).await;
            let mut next_message = Some(first_message);
            while let (Some(message), Some(consensus)) = (next_message, self.consensus()) {
                if self.0.rolled_back.is_cancelled() {
                    return;
                }
                let status = consensus.status();
                drop(consensus);

                let mut envelope = peer::Envelope {
                    message: message.into(),
                    // This index never decreases, unless the disk is rolled back.
                    kept_index: status.commit.min(status.last_durable),
                    ..peer::Envelope::default()
                };
                // Use only the heartbeat lane: readings that waited in a long queue would be stale.
                if !is_second {
                    clock_gossip.add_readings(&mut envelope, status.role == RaftRole::Leader);
                    let can_lead = self.can_lead(&status.members.voters);
                    health_gossip.add_health(&mut envelope, &status, can_lead);
                }
                if sender.send(envelope).await.is_err() {
                    std::future::pending::<()>().await;
                }
                next_message = queue.recv().await;
            }
        };

        tokio::select! {
            // Whichever branch finishes ends the stream. Raft retransmits any lost messages.
            result = client.deliver(ReceiverStream::new(receiver)) => {
                result?;
                Err(Status::unavailable("the peer closed the stream"))
            }
            () = heartbeats_ended.cancelled() => Err(Status::unavailable("the heartbeat stream to the peer failed")),
            () = send_messages => Ok(()),
        }
    }
}

impl RaftTransport for PeerTransport {
    fn send(&self, envelope: OutboundMessage) {
        if self.0.rolled_back.is_cancelled() {
            return;
        }

        let peer = envelope.to.0;
        let lane = if envelope.is_append { RaftLane::Entries } else { RaftLane::Heartbeats };
        let is_dropped = self.queue(peer, lane).try_send(envelope.bytes).is_err();
        if is_dropped {
            self.report_unreachable(peer);
        }
        if envelope.offers_snapshot {
            self.spawn("snapshot-offer", snapshots::report_when_stalled(self.clone(), peer));
        }
    }

    fn fetch(&self, from: PeerId, download: SnapshotDownload) {
        self.spawn("snapshot-fetch", snapshots::fetch(self.clone(), from.0, download));
    }
}
