//! Sends Raft messages to other peers, with two queues and two streams per peer.
//!
//! Log entries have their own stream. A large entry can take seconds on a slow link, and if it
//! delayed heartbeats the leader would be presumed dead.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::join_all;
use runyard_consensus::{
    OutboundMessage, PeerId, RaftInputSender, RaftRole, RaftTransport, SnapshotDownload,
};
use runyard_datadir::address_book::PeerAddressBook;
use runyard_proto::peer::peer_client::PeerClient;
use runyard_proto::peer::{self, ReachRequest};
use runyard_replication::{ClockSkewDetector, ConsensusHandle, ReplicatedState};
use runyard_transport::limits::MESSAGE_BYTES_MAX;
use runyard_transport::retry::{is_cert_time_error, is_connect_failure, is_transport_failure};
use runyard_transport::{ClusterTarget, TlsIdentity, task};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::transport::Channel;

use super::clock_gossip::ClockGossipSender;
use super::handshake::{LocalPeer, PeerProgress};
use super::health::{self, PeerHealthTable};
use super::rollback_detection::{self, PeerProgressStore};
use super::{removed_members, snapshots};
use crate::admission::disks::DiskMonitor;

/// Capacity of each send queue; further messages are dropped. Raft's in-flight limit bounds their
/// total size.
const QUEUE_MAX: usize = 1_024;
/// Timeout for connecting to a peer.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Timeout for a request, including connecting.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// How long a killed process takes to close all of its sockets.
const ENDING: Duration = Duration::from_millis(20);
/// Initial retry delay after a stream fails.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum retry delay for an unreachable peer.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// A peer counts as able to lead only if its last successful check is more recent than this.
const ABLE: Duration = Duration::from_secs(5);

/// A class of Raft messages with its own queue and connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RaftLane {
    /// Short messages: heartbeats, votes and responses.
    Pulse,
    Entries,
}

/// Send queues by peer and lane.
type PeerQueues = BTreeMap<(u64, RaftLane), mpsc::Sender<Vec<u8>>>;

/// The transport to the other peers. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PeerTransport(Arc<PeerTransportInner>);

struct PeerTransportInner {
    own: LocalPeer,
    identity: ArcSwap<TlsIdentity>,
    book: PeerAddressBook,
    /// The handle is weak because consensus owns its transport.
    consensus: OnceLock<(RaftInputSender, Weak<ConsensusHandle>)>,
    /// Source of the clock readings in outgoing messages.
    clocks: OnceLock<Arc<ClockSkewDetector>>,
    /// Source of the disk status in outgoing messages.
    disks: OnceLock<Arc<DiskMonitor>>,
    /// When this peer was last able to lead.
    able: Mutex<Instant>,
    /// The health that other peers have reported.
    told: PeerHealthTable,
    runtime: Handle,
    queues: Mutex<PeerQueues>,
    /// Per peer, a token that is cancelled when the heartbeat stream ends.
    pulses: Mutex<BTreeMap<u64, CancellationToken>>,
    /// When each peer last fetched a snapshot chunk.
    fetching: Mutex<BTreeMap<u64, Instant>>,
    /// Peers whose process is known to have exited.
    gone: Mutex<BTreeSet<u64>>,
    /// Signalled when a peer announces that it has started.
    started: watch::Sender<()>,
    /// Cancelled once consensus is attached.
    attached: CancellationToken,
    /// Peers that are unreachable because a certificate is outside its validity period.
    untimely: Mutex<BTreeSet<u64>>,
    /// The other peers' last known log progress.
    heard: Arc<PeerProgressStore>,
    /// Cancelled when this peer learns that it was removed from the cluster.
    left: CancellationToken,
    /// Cancelled when another peer reports that this peer's disk was rolled back.
    put_back: CancellationToken,
    /// The leader, if it did not respond to the last forwarded request.
    silent: watch::Sender<Option<u64>>,
}

impl std::fmt::Debug for PeerTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerTransport").field("own", &self.0.own).finish_non_exhaustive()
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl PeerTransport {
    /// Creates the transport for peer `own`, with its TLS identity and data directory. Its tasks
    /// run on the current runtime.
    pub(crate) fn new(own: LocalPeer, identity: TlsIdentity, dir: &Path) -> Self {
        let heard = Arc::new(PeerProgressStore::open(dir, own.generation));
        Self(Arc::new(PeerTransportInner {
            own,
            identity: ArcSwap::from_pointee(identity),
            book: PeerAddressBook::open(dir),
            heard,
            consensus: OnceLock::new(),
            clocks: OnceLock::new(),
            disks: OnceLock::new(),
            able: Mutex::new(Instant::now()),
            told: PeerHealthTable::default(),
            runtime: Handle::current(),
            queues: Mutex::default(),
            pulses: Mutex::default(),
            fetching: Mutex::default(),
            gone: Mutex::default(),
            started: watch::Sender::default(),
            attached: CancellationToken::new(),
            untimely: Mutex::default(),
            left: CancellationToken::new(),
            put_back: CancellationToken::new(),
            silent: watch::Sender::new(None),
        }))
    }

    /// Attaches the transport to consensus. No messages can be sent before this.
    pub(crate) fn attach(&self, replicated: &ReplicatedState, disks: &Arc<DiskMonitor>) {
        let consensus = replicated.consensus();
        let _ = self.0.disks.set(Arc::clone(disks));
        let _ = self.0.clocks.set(Arc::clone(replicated.clocks()));
        let _ = self.0.consensus.set((consensus.inlet(), Arc::downgrade(consensus)));
        self.0.attached.cancel();
    }

    /// Returns the consensus handle; `None` before it has started and after it has stopped.
    ///
    /// Never call this from consensus's own threads or within its steps: dropping the last handle
    /// waits for them, and would deadlock.
    pub(super) fn consensus(&self) -> Option<Arc<ConsensusHandle>> {
        self.0.consensus.get()?.1.upgrade()
    }

    /// Returns the sender for Raft input; `None` before consensus has started.
    pub(super) fn inlet(&self) -> Option<&RaftInputSender> {
        Some(&self.0.consensus.get()?.0)
    }

    /// Waits for consensus to start and returns the sender for Raft input. Returns `None` if it
    /// will never start.
    pub(super) async fn wait_for_raft_input_sender(&self) -> Option<&RaftInputSender> {
        if self.inlet().is_none() {
            self.0.put_back.run_until_cancelled(self.0.attached.cancelled()).await?;
        }
        self.inlet()
    }

    pub(crate) fn own(&self) -> &LocalPeer {
        &self.0.own
    }

    /// Returns the TLS identity that this peer presents.
    pub(crate) fn identity(&self) -> Arc<TlsIdentity> {
        self.0.identity.load_full()
    }

    /// Returns a watch channel holding the leader's ID if it did not respond to the last forwarded
    /// request.
    pub(crate) fn silent(&self) -> &watch::Sender<Option<u64>> {
        &self.0.silent
    }

    /// Sets the TLS identity for new connections.
    pub(crate) fn show(&self, identity: TlsIdentity) {
        self.0.identity.store(Arc::new(identity));
    }

    pub(super) fn book(&self) -> &PeerAddressBook {
        &self.0.book
    }

    /// Returns a new channel to `peer`, which connects on first use.
    pub(super) fn channel(&self, peer: u64) -> Result<Channel, Status> {
        Ok(self.target(&self.address(peer)?)?.lazy())
    }

    /// Returns a new channel to `peer` for streams paced by their readers. Up to `unread` stalled
    /// streams do not block the others.
    pub(super) fn streaming_channel_to_peer(
        &self,
        peer: u64,
        unread: u32,
    ) -> Result<Channel, Status> {
        Ok(self.target(&self.address(peer)?)?.lazy_for_slow_readers(unread))
    }

    pub(super) fn channel_to(&self, address: &str) -> Result<Channel, Status> {
        Ok(self.target(address)?.lazy())
    }

    fn address(&self, peer: u64) -> Result<String, Status> {
        let unknown = || format!("the address of peer {peer:016x} is unknown");
        self.0.book.address(peer).ok_or_else(|| Status::unavailable(unknown()))
    }

    fn target(&self, address: &str) -> Result<ClusterTarget, Status> {
        ClusterTarget::peer(&[address.to_owned()], &self.identity())
            .map(|target| target.connect_timeout(CONNECT_MAX))
            .map_err(|error| Status::unavailable(error.to_string()))
    }

    pub(crate) fn client(&self, peer: u64) -> Result<PeerClient<Channel>, Status> {
        Ok(PeerClient::new(self.channel(peer)?).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Returns a client for snapshot transfers, which tolerates arbitrarily slow links.
    pub(super) fn snapshot_transfer_client(
        &self,
        peer: u64,
    ) -> Result<PeerClient<Channel>, Status> {
        let channel = self.target(&self.address(peer)?)?.lazy_for_bulk_transfers();
        Ok(PeerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Returns whether `peer` accepts a new connection and responds on it. An error response counts
    /// too.
    pub(super) async fn answers(&self, peer: u64) -> bool {
        let Ok(mut client) = self.client(peer) else { return false };
        match timeout(ANSWER_MAX, client.reach(ReachRequest {})).await {
            Ok(Err(status)) => !is_transport_failure(&status),
            Ok(Ok(_)) => true,
            Err(_) => false,
        }
    }

    /// Returns when this peer was last able to lead; see `LeaderEligibility`.
    pub(crate) fn able(&self) -> Instant {
        *locked(&self.0.able)
    }

    /// Records that this peer was able to lead at time `at`.
    pub(super) fn record_able_to_lead(&self, at: Instant) {
        *locked(&self.0.able) = at;
    }

    /// Returns whether this peer advertises that it can lead. A peer with a wrong clock does not,
    /// because it would step down again immediately.
    pub(super) fn can_lead(&self, voters: &[u64]) -> bool {
        let is_right =
            |clocks: &Arc<ClockSkewDetector>| clocks.wrong(voters, clocks.now()).is_none();
        self.able().elapsed() < ABLE && self.0.clocks.get().is_none_or(is_right)
    }

    /// Returns the health that other peers have reported.
    pub(super) fn told(&self) -> &PeerHealthTable {
        &self.0.told
    }

    /// Records that `peer` has just fetched a snapshot chunk.
    pub(super) fn record_snapshot_fetch(&self, peer: u64) {
        locked(&self.0.fetching).insert(peer, Instant::now());
    }

    /// Returns when `peer` last fetched a snapshot chunk.
    pub(super) fn fetched(&self, peer: u64) -> Option<Instant> {
        locked(&self.0.fetching).get(&peer).copied()
    }

    /// Returns whether `peer`'s process has exited and it has not been heard from since.
    pub(super) fn is_gone(&self, peer: u64) -> bool {
        locked(&self.0.gone).contains(&peer)
    }

    /// Records that `peer`'s process has exited.
    pub(super) fn record_peer_exit(&self, peer: u64) {
        locked(&self.0.gone).insert(peer);
    }

    /// Records that `peer` has sent a hello.
    pub(super) fn record_peer_hello(&self, peer: u64) {
        locked(&self.0.gone).remove(&peer);
        self.set_cert_time_error(peer, false);
    }

    /// Signals that a peer has started, so that broken connections are retried immediately.
    pub(super) fn notify_peer_started(&self) {
        self.0.started.send_replace(());
    }

    /// Returns whether `peer` is unreachable because a certificate is outside its validity period,
    /// which means that one of the two clocks is wrong.
    pub(super) fn is_untimely(&self, peer: u64) -> bool {
        locked(&self.0.untimely).contains(&peer)
    }

    /// Sets or clears `peer`'s certificate time error. Returns `true` if the error is new and
    /// should be logged.
    fn set_cert_time_error(&self, peer: u64, is_untimely: bool) -> bool {
        let mut untimely = locked(&self.0.untimely);
        if is_untimely {
            return untimely.insert(peer);
        }
        untimely.remove(&peer);
        false
    }

    /// Returns a token that is cancelled when this peer learns that it was removed from the
    /// cluster.
    pub(crate) fn left(&self) -> &CancellationToken {
        &self.0.left
    }

    /// Records that this peer was removed from the cluster, which is permanent.
    pub(super) fn note_left(&self) {
        if !self.0.left.is_cancelled() {
            tracing::error!(
                "this coordinator was removed from the cluster; stop it and delete its directory"
            );
            self.0.left.cancel();
        }
    }

    /// Returns the other peers' last known log progress.
    pub(crate) fn heard(&self) -> &Arc<PeerProgressStore> {
        &self.0.heard
    }

    /// Returns why this peer no longer takes part, if another peer has ever reported that its disk
    /// was rolled back.
    pub(crate) fn put_back(&self) -> Option<String> {
        let why = self.0.heard.put_back()?;
        Some(format!(
            "this coordinator no longer participates in the cluster: {why}; keep this directory until the \
             replacement is a voter"
        ))
    }

    /// Waits until another peer reports that this peer's disk was rolled back.
    pub(crate) async fn wait_for_rollback_report(&self) {
        self.0.put_back.cancelled().await;
    }

    /// Handles another peer's rejection, which is permanent if it reports a removal or a disk
    /// rollback.
    fn handle_peer_rejection(&self, refusal: &Status) {
        if removed_members::is_refusal(refusal.metadata().as_ref()) {
            self.note_left();
        }
        if rollback_detection::is_refusal(refusal.metadata()) && !self.0.put_back.is_cancelled() {
            self.0.heard.record_disk_rollback(refusal.message());
            // Stop sending from here on, so that none of this peer's votes can count.
            self.0.put_back.cancel();
            self.0.heard.save();
        }
    }

    /// Sends a hello to all other peers before any Raft message. A peer whose disk was rolled back
    /// finds out here, before it can vote.
    pub(crate) async fn greet(&self, status: &runyard_consensus::RaftStatus) {
        let now = PeerProgress::from(status);
        let others = self.0.book.all().into_keys().filter(|peer| *peer != self.0.own.peer);
        let greeted = others.map(|peer| async move {
            let hello = tokio_stream::once(self.0.own.hello(peer, now));
            let mut client = self.client(peer)?;
            let answer = tokio::time::timeout(CONNECT_MAX, client.deliver(hello)).await;
            answer.unwrap_or_else(|_| {
                Err(Status::deadline_exceeded("timed out waiting for a response"))
            })
        });
        // Errors from unreachable peers have no effect.
        for refusal in join_all(greeted).await.into_iter().filter_map(Result::err) {
            self.handle_peer_rejection(&refusal);
        }
    }

    /// Probes a peer after its stream failed. A refused connection means that its process has
    /// exited, which reveals the failure long before a timeout would.
    async fn probe_failed_peer(&self, peer: u64) {
        let Some(address) = self.0.book.address(peer) else { return self.unreachable(peer) };
        let knock = async || {
            let tried = timeout(CONNECT_MAX, TcpStream::connect(&address)).await;
            tried.map(|tried| tried.map(drop).map_err(|error| error.kind()))
        };
        let mut tried = knock().await;
        // An exiting process may close its connections before its listening port, so probe again. A
        // follower sends nothing that would reveal the exit later.
        if matches!(tried, Ok(Ok(()) | Err(ErrorKind::ConnectionReset))) {
            tokio::time::sleep(ENDING).await;
            tried = knock().await;
        }
        // The TLS alert about a certificate does not always arrive, so keep the flag for as long as
        // the port accepts connections.
        if tried != Ok(Ok(())) {
            self.set_cert_time_error(peer, false);
        }
        if tried != Ok(Err(ErrorKind::ConnectionRefused)) {
            return self.unreachable(peer);
        }
        self.record_peer_exit(peer);
        if let Some(inlet) = self.inlet() {
            inlet.gone(PeerId(peer));
        }
    }

    /// Reports `peer` as unreachable, so that Raft retransmits messages that may have been lost.
    pub(super) fn unreachable(&self, peer: u64) {
        if let Some(inlet) = self.inlet() {
            inlet.unreachable(PeerId(peer));
        }
    }

    /// Spawns a task from any thread, outside the tracing span of the caller that happens to be
    /// stepping consensus.
    fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let _entered = self.0.runtime.enter();
        drop(tracing::info_span!(parent: None, "raft").in_scope(|| task::spawn(name, work)));
    }

    fn queue(&self, peer: u64, lane: RaftLane) -> mpsc::Sender<Vec<u8>> {
        let begin = || {
            let (send, receive) = mpsc::channel(QUEUE_MAX);
            self.spawn("peer-link", self.clone().keep(peer, lane, receive));
            send
        };
        locked(&self.0.queues).entry((peer, lane)).or_insert_with(begin).clone()
    }

    /// Sends one lane's queued messages to `peer`, reconnecting with backoff, until the coordinator
    /// stops.
    async fn keep(self, peer: u64, lane: RaftLane, mut queue: mpsc::Receiver<Vec<u8>>) {
        let (mut pause, mut started) = (RETRY_INTERVAL, self.0.started.subscribe());
        let mut is_told = false;
        // Connect only when there is a message to send.
        while let Some(first) = queue.recv().await {
            if self.left().is_cancelled() || self.0.put_back.is_cancelled() {
                continue;
            }
            let opened = Instant::now();
            started.mark_unchanged();
            match self.stream((peer, lane), first, &mut queue).await {
                Ok(()) => return,
                Err(status) => {
                    self.handle_peer_rejection(&status);
                    if opened.elapsed() > RETRY_INTERVAL_MAX {
                        pause = RETRY_INTERVAL;
                        // A connect timeout also takes this long, but only the loss of an
                        // established stream is logged again.
                        if !is_connect_failure(&status) {
                            is_told = false;
                        }
                    }
                    // Use only the heartbeat lane, which is always active.
                    let is_news = lane == RaftLane::Pulse
                        && is_cert_time_error(&status)
                        && self.set_cert_time_error(peer, true);
                    // Log once per outage. Also log a new certificate time error, which shows only
                    // on reconnecting.
                    if !is_told || is_news {
                        is_told = true;
                        let peer = format_args!("{peer:016x}");
                        tracing::warn!(%peer, %status, "connection to peer failed");
                    }
                }
            }
            if lane == RaftLane::Pulse
                && let Some(pulse) = locked(&self.0.pulses).remove(&peer)
            {
                pulse.cancel();
            }
            self.probe_failed_peer(peer).await;
            if timeout(pause, started.changed()).await.is_ok() {
                // If this is the peer that started, it serves no clients until it hears from its
                // leader, so send the queued heartbeats right away.
                continue;
            }
            pause = (pause * 2).min(RETRY_INTERVAL_MAX);
            // Queued messages are stale by now. Drop them and tell Raft, which retransmits.
            if std::iter::from_fn(|| queue.try_recv().ok()).count() > 0 {
                self.unreachable(peer);
            }
        }
    }

    async fn stream(
        &self,
        (peer, lane): (u64, RaftLane),
        first: Vec<u8>,
        queue: &mut mpsc::Receiver<Vec<u8>>,
    ) -> Result<(), Status> {
        let target = self.target(&self.address(peer)?)?;
        // A keepalive ping would time out behind a large entry, so the entries stream ends with the
        // heartbeat stream instead.
        let (channel, pulse) = match lane {
            RaftLane::Pulse => (target.lazy(), CancellationToken::new()),
            RaftLane::Entries => {
                let pulse = locked(&self.0.pulses).entry(peer).or_default().clone();
                (target.lazy_for_long_messages(), pulse)
            }
        };
        let mut client = PeerClient::new(channel);
        let (send, receive) = mpsc::channel(64);
        let stopping = || Status::cancelled("the coordinator is stopping");
        let now = PeerProgress::from(&self.consensus().ok_or_else(stopping)?.status());
        let is_second = lane != RaftLane::Pulse;
        let mut hello = peer::Envelope { is_second, ..self.0.own.hello(peer, now) };
        if is_second {
            // Only the first stream's index is validated. This hello may arrive later with a lower
            // index, which older versions would mistake for a disk rollback.
            hello.durable_index = u64::MAX;
        }
        let clocks = self.0.clocks.get().ok_or_else(stopping)?;
        let mut time = ClockGossipSender::new(Arc::clone(clocks), peer);
        let disks = self.0.disks.get().ok_or_else(stopping)?;
        let mut health = health::HealthGossipSender::new(Arc::clone(disks));
        // This future ends only when the coordinator stops. The RPC itself reports a broken stream.
        let say = async move {
            let _ = send.send(hello).await;
            let mut next = Some(first);
            while let (Some(message), Some(consensus)) = (next, self.consensus()) {
                if self.0.put_back.is_cancelled() {
                    return;
                }
                let status = consensus.status();
                drop(consensus);
                let mut envelope = peer::Envelope {
                    message: message.into(),
                    kept_index: status.commit.min(status.last_durable),
                    ..peer::Envelope::default()
                };
                // Use only the heartbeat lane: readings that waited in a long queue would be stale.
                if !is_second {
                    time.add(&mut envelope, status.role == RaftRole::Leader);
                    let can_lead = self.can_lead(&status.members.voters);
                    health.add(&mut envelope, &status, can_lead);
                }
                if send.send(envelope).await.is_err() {
                    std::future::pending::<()>().await;
                }
                next = queue.recv().await;
            }
        };
        tokio::select! {
            // Whichever branch finishes ends the stream. Raft retransmits any lost messages.
            ended = client.deliver(ReceiverStream::new(receive)) => {
                ended?;
                Err(Status::unavailable("the peer closed the stream"))
            }
            () = pulse.cancelled() => Err(Status::unavailable("the heartbeat stream to the peer failed")),
            () = say => Ok(()),
        }
    }
}

impl RaftTransport for PeerTransport {
    fn send(&self, envelope: OutboundMessage) {
        if self.0.put_back.is_cancelled() {
            return;
        }
        let peer = envelope.to.0;
        let lane = if envelope.brings_entries { RaftLane::Entries } else { RaftLane::Pulse };
        let dropped = self.queue(peer, lane).try_send(envelope.bytes).is_err();
        if dropped {
            self.unreachable(peer);
        }
        if envelope.names_snapshot {
            self.spawn("snapshot-offer", snapshots::watch(self.clone(), peer));
        }
    }

    fn fetch(&self, from: PeerId, download: SnapshotDownload) {
        self.spawn("snapshot-fetch", snapshots::fetch(self.clone(), from.0, download));
    }
}
