//! The connections to the other peers, and what this peer has learned about each of them.

mod lanes;
pub(crate) mod snapshots;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::join_all;
use runyard_consensus::{PeerId, RaftInputSender};
use runyard_datadir::address_book::PeerAddressBook;
use runyard_proto::peer::ReachRequest;
use runyard_proto::peer::peer_client::PeerClient;
use runyard_replication::{ClockSkewDetector, ConsensusHandle, ReplicatedState};
use runyard_transport::limits::MESSAGE_BYTES_MAX;
use runyard_transport::retry::is_transport_failure;
use runyard_transport::{ClusterTarget, TlsIdentity};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::transport::Channel;

use self::lanes::PeerQueues;
use crate::handshake::{LocalPeer, PeerProgress};
use crate::health::PeerHealthTable;
use crate::local_health::disks::DiskMonitor;
use crate::removed_members;
use crate::rollback_detection::{self, PeerProgressStore};

/// Timeout for connecting to a peer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a request, including connecting.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// A peer counts as able to lead only if it last passed the check of its eligibility to lead within
/// this time.
const ELIGIBILITY_AGE_MAX: Duration = Duration::from_secs(5);

/// The transport to the other peers. Cheap to clone.
#[derive(Clone)]
pub struct PeerTransport(Arc<PeerTransportInner>);

struct PeerTransportInner {
    local_peer: LocalPeer,
    identity: ArcSwap<TlsIdentity>,
    address_book: PeerAddressBook,
    /// The handle is weak because consensus owns its transport.
    consensus: OnceLock<(RaftInputSender, Weak<ConsensusHandle>)>,
    /// Source of the clock readings in outgoing messages.
    clocks: OnceLock<Arc<ClockSkewDetector>>,
    /// Source of the disk status in outgoing messages.
    disks: OnceLock<Arc<DiskMonitor>>,
    /// When this peer was last able to lead.
    last_eligible_at: Mutex<Instant>,
    /// The health that other peers have reported.
    peer_health: PeerHealthTable,
    runtime: Handle,
    queues: Mutex<PeerQueues>,
    /// Per peer, a token that is cancelled when the heartbeat stream ends.
    heartbeat_streams: Mutex<BTreeMap<u64, CancellationToken>>,
    /// When each peer last fetched a snapshot chunk.
    snapshot_fetches: Mutex<BTreeMap<u64, Instant>>,
    /// Peers whose process is known to have exited.
    exited_peers: Mutex<BTreeSet<u64>>,
    /// Signalled when a peer announces that it has started.
    peer_started: watch::Sender<()>,
    /// Cancelled once consensus is attached.
    attached: CancellationToken,
    /// Peers that are unreachable because a certificate is outside its validity period.
    cert_time_errors: Mutex<BTreeSet<u64>>,
    /// The other peers' last known log progress.
    peer_progress: Arc<PeerProgressStore>,
    /// Cancelled when this peer learns that it was removed from the cluster.
    removed: CancellationToken,
    /// Cancelled when another peer reports that this peer's disk was rolled back.
    rolled_back: CancellationToken,
    /// The leader, if it did not respond to the last forwarded request.
    silent_leader: watch::Sender<Option<u64>>,
}

impl std::fmt::Debug for PeerTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerTransport")
            .field("local_peer", &self.0.local_peer)
            .finish_non_exhaustive()
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl PeerTransport {
    /// Creates the transport for peer `local_peer`, with its TLS identity and data directory. Its tasks
    /// run on the current runtime.
    pub fn new(local_peer: LocalPeer, identity: TlsIdentity, dir: &Path) -> Self {
        let peer_progress = Arc::new(PeerProgressStore::open(dir, local_peer.generation));
        Self(Arc::new(PeerTransportInner {
            local_peer,
            identity: ArcSwap::from_pointee(identity),
            address_book: PeerAddressBook::open(dir),
            peer_progress,
            consensus: OnceLock::new(),
            clocks: OnceLock::new(),
            disks: OnceLock::new(),
            last_eligible_at: Mutex::new(Instant::now()),
            peer_health: PeerHealthTable::default(),
            runtime: Handle::current(),
            queues: Mutex::default(),
            heartbeat_streams: Mutex::default(),
            snapshot_fetches: Mutex::default(),
            exited_peers: Mutex::default(),
            peer_started: watch::Sender::default(),
            attached: CancellationToken::new(),
            cert_time_errors: Mutex::default(),
            removed: CancellationToken::new(),
            rolled_back: CancellationToken::new(),
            silent_leader: watch::Sender::new(None),
        }))
    }

    /// Attaches the transport to consensus. No messages can be sent before this.
    pub fn attach(&self, replicated: &ReplicatedState, disks: &Arc<DiskMonitor>) {
        let consensus = replicated.consensus();
        let _ = self.0.disks.set(Arc::clone(disks));
        let _ = self.0.clocks.set(Arc::clone(replicated.skew_detector()));
        let _ = self.0.consensus.set((consensus.input_sender(), Arc::downgrade(consensus)));
        self.0.attached.cancel();
    }

    /// Returns the consensus handle; `None` before it has started and after it has stopped.
    ///
    /// Never call this from consensus's own threads or within its steps: dropping the last handle
    /// waits for them, and would deadlock.
    pub(crate) fn consensus(&self) -> Option<Arc<ConsensusHandle>> {
        let (_, handle) = self.0.consensus.get()?;
        handle.upgrade()
    }

    /// Returns the sender for Raft input; `None` before consensus has started.
    pub(crate) fn raft_input(&self) -> Option<&RaftInputSender> {
        let (input_sender, _) = self.0.consensus.get()?;
        Some(input_sender)
    }

    /// Waits for consensus to start and returns the sender for Raft input. Returns `None` if it
    /// will never start.
    pub(crate) async fn wait_for_raft_input_sender(&self) -> Option<&RaftInputSender> {
        if self.raft_input().is_none() {
            self.0.rolled_back.run_until_cancelled(self.0.attached.cancelled()).await?;
        }
        self.raft_input()
    }

    pub fn local_peer(&self) -> &LocalPeer {
        &self.0.local_peer
    }

    /// Returns the TLS identity that this peer presents.
    pub(crate) fn identity(&self) -> Arc<TlsIdentity> {
        self.0.identity.load_full()
    }

    /// Returns a watch channel holding the leader's ID if it did not respond to the last forwarded
    /// request.
    pub(crate) fn silent_leader(&self) -> &watch::Sender<Option<u64>> {
        &self.0.silent_leader
    }

    /// Sets the TLS identity for new connections.
    pub(crate) fn set_identity(&self, identity: TlsIdentity) {
        self.0.identity.store(Arc::new(identity));
    }

    pub(crate) fn address_book(&self) -> &PeerAddressBook {
        &self.0.address_book
    }

    /// Returns a new channel to `peer`, which connects on first use.
    pub(crate) fn channel(&self, peer: u64) -> Result<Channel, Status> {
        Ok(self.target(&self.address(peer)?)?.lazy_channel())
    }

    /// Returns a new channel to `peer` for streams paced by their readers. Up to `unread_max` stalled
    /// streams do not block the others.
    pub(crate) fn streaming_channel_to_peer(
        &self,
        peer: u64,
        unread_max: u32,
    ) -> Result<Channel, Status> {
        Ok(self.target(&self.address(peer)?)?.lazy_for_slow_readers(unread_max))
    }

    pub(crate) fn channel_to(&self, address: &str) -> Result<Channel, Status> {
        Ok(self.target(address)?.lazy_channel())
    }

    fn address(&self, peer: u64) -> Result<String, Status> {
        let unknown = || format!("the address of peer {peer:016x} is unknown");
        self.0.address_book.address(peer).ok_or_else(|| Status::unavailable(unknown()))
    }

    fn target(&self, address: &str) -> Result<ClusterTarget, Status> {
        ClusterTarget::for_peer(&[address.to_owned()], &self.identity())
            .map(|target| target.with_connect_timeout(CONNECT_TIMEOUT))
            .map_err(|error| Status::unavailable(error.to_string()))
    }

    pub fn client(&self, peer: u64) -> Result<PeerClient<Channel>, Status> {
        Ok(PeerClient::new(self.channel(peer)?).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Returns a client for snapshot transfers, which tolerates arbitrarily slow links.
    pub(crate) fn snapshot_transfer_client(
        &self,
        peer: u64,
    ) -> Result<PeerClient<Channel>, Status> {
        let channel = self.target(&self.address(peer)?)?.lazy_for_bulk_transfers();
        Ok(PeerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Returns whether `peer` accepts a new connection and responds on it. An error response counts
    /// too.
    pub(crate) async fn is_responsive(&self, peer: u64) -> bool {
        let Ok(mut client) = self.client(peer) else { return false };
        match timeout(REQUEST_TIMEOUT, client.reach(ReachRequest {})).await {
            Ok(Err(status)) => !is_transport_failure(&status),
            Ok(Ok(_)) => true,
            Err(_) => false,
        }
    }

    /// Returns when this peer was last able to lead; see `LeaderEligibility`.
    pub fn last_eligible_at(&self) -> Instant {
        *locked(&self.0.last_eligible_at)
    }

    /// Records that this peer was able to lead at time `at`.
    pub(crate) fn record_able_to_lead(&self, at: Instant) {
        *locked(&self.0.last_eligible_at) = at;
    }

    /// Returns whether this peer advertises that it can lead. A peer with a wrong clock does not,
    /// because it would step down again immediately.
    pub(crate) fn can_lead(&self, voters: &[u64]) -> bool {
        let is_in_sync =
            |clocks: &Arc<ClockSkewDetector>| clocks.own_skew_ms(voters, clocks.now()).is_none();
        self.last_eligible_at().elapsed() < ELIGIBILITY_AGE_MAX
            && self.0.clocks.get().is_none_or(is_in_sync)
    }

    /// Returns the health that other peers have reported.
    pub(crate) fn peer_health(&self) -> &PeerHealthTable {
        &self.0.peer_health
    }

    /// Records that `peer` has just fetched a snapshot chunk.
    pub(crate) fn record_snapshot_fetch(&self, peer: u64) {
        locked(&self.0.snapshot_fetches).insert(peer, Instant::now());
    }

    /// Returns when `peer` last fetched a snapshot chunk.
    pub(crate) fn last_snapshot_fetch(&self, peer: u64) -> Option<Instant> {
        locked(&self.0.snapshot_fetches).get(&peer).copied()
    }

    /// Returns whether `peer`'s process has exited and it has not been heard from since.
    pub(crate) fn has_exited(&self, peer: u64) -> bool {
        locked(&self.0.exited_peers).contains(&peer)
    }

    /// Records that `peer`'s process has exited.
    pub(crate) fn record_peer_exit(&self, peer: u64) {
        locked(&self.0.exited_peers).insert(peer);
    }

    /// Records that `peer` has sent a hello.
    pub(crate) fn record_peer_hello(&self, peer: u64) {
        locked(&self.0.exited_peers).remove(&peer);
        self.set_cert_time_error(peer, false);
    }

    /// Signals that a peer has started, so that broken connections are retried immediately.
    pub(crate) fn notify_peer_started(&self) {
        self.0.peer_started.send_replace(());
    }

    /// Returns whether `peer` is unreachable because a certificate is outside its validity period,
    /// which means that one of the two clocks is wrong.
    pub(crate) fn has_cert_time_error(&self, peer: u64) -> bool {
        locked(&self.0.cert_time_errors).contains(&peer)
    }

    /// Sets or clears `peer`'s certificate time error. Returns `true` if the error is new and
    /// should be logged.
    fn set_cert_time_error(&self, peer: u64, has_error: bool) -> bool {
        let mut cert_time_errors = locked(&self.0.cert_time_errors);
        if has_error {
            return cert_time_errors.insert(peer);
        }
        cert_time_errors.remove(&peer);
        false
    }

    /// Returns a token that is cancelled when this peer learns that it was removed from the
    /// cluster.
    pub(crate) fn removal_signal(&self) -> &CancellationToken {
        &self.0.removed
    }

    /// Records that this peer was removed from the cluster, which is permanent.
    pub(crate) fn record_removal(&self) {
        if !self.0.removed.is_cancelled() {
            tracing::error!(
                "this coordinator was removed from the cluster; stop it and delete its directory"
            );
            self.0.removed.cancel();
        }
    }

    /// Returns the other peers' last known log progress.
    pub fn peer_progress(&self) -> &Arc<PeerProgressStore> {
        &self.0.peer_progress
    }

    /// Returns why this peer no longer takes part, if another peer has ever reported that its disk
    /// was rolled back.
    pub fn disk_rollback_message(&self) -> Option<String> {
        let reason = self.0.peer_progress.rollback_reason()?;
        Some(format!(
            "this coordinator no longer participates in the cluster: {reason}; keep this directory until the \
             replacement is a voter"
        ))
    }

    /// Waits until another peer reports that this peer's disk was rolled back.
    pub async fn wait_for_rollback_report(&self) {
        self.0.rolled_back.cancelled().await;
    }

    /// Handles another peer's rejection, which is permanent if it reports a removal or a disk
    /// rollback.
    fn handle_peer_rejection(&self, refusal: &Status) {
        if removed_members::is_refusal(refusal.metadata().as_ref()) {
            self.record_removal();
        }
        if rollback_detection::is_refusal(refusal.metadata()) && !self.0.rolled_back.is_cancelled()
        {
            self.0.peer_progress.record_disk_rollback(refusal.message());
            // Stop sending from here on, so that none of this peer's votes can count.
            self.0.rolled_back.cancel();
            self.0.peer_progress.save();
        }
    }

    /// Sends a hello to all other peers before any Raft message. A peer whose disk was rolled back
    /// finds out here, before it can vote.
    pub async fn greet_peers(&self, status: &runyard_consensus::RaftStatus) {
        let progress = PeerProgress::from(status);
        let other_peers = self
            .0
            .address_book
            .entries()
            .into_keys()
            .filter(|peer| *peer != self.0.local_peer.peer);
        let hellos = other_peers.map(|peer| async move {
            let hello = tokio_stream::once(self.0.local_peer.hello_message(peer, progress));
            let mut client = self.client(peer)?;
            let response = tokio::time::timeout(CONNECT_TIMEOUT, client.deliver(hello)).await;
            response.unwrap_or_else(|_| {
                Err(Status::deadline_exceeded("timed out waiting for a response"))
            })
        });

        // Errors from unreachable peers have no effect.
        for refusal in join_all(hellos).await.into_iter().filter_map(Result::err) {
            self.handle_peer_rejection(&refusal);
        }
    }

    /// Reports `peer` as unreachable, so that Raft retransmits messages that may have been lost.
    pub(crate) fn report_unreachable(&self, peer: u64) {
        if let Some(input_sender) = self.raft_input() {
            input_sender.report_unreachable(PeerId(peer));
        }
    }
}
