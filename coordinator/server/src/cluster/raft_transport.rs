//! Raft's messages on their way out: two queues and two streams for each other peer.
//!
//! Entries have one of their own. Over a slow link a large one takes seconds, and a leader that is not heard meanwhile
//! would be taken for lost.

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
use runyard_transport::retry::{is_cert_time_error, is_transport, is_unconnected};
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

/// Messages that wait for a peer; a further one is dropped. Raft bounds their bytes by what it has under way.
const QUEUE_MAX: usize = 1_024;
/// How long a peer may take to answer a connection.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// The same of a call, with the connection that it is made by.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// How long a process that was killed takes from its first closed connection to its last.
const ENDING: Duration = Duration::from_millis(20);
/// The pause after a stream that broke.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The longest pause, for a peer that is away.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Who last could lead so long ago can't now.
const ABLE: Duration = Duration::from_secs(5);

/// What shares a queue and a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RaftLane {
    /// All that is short: heartbeats, votes, answers.
    Pulse,
    Entries,
}

/// By peer: what is to be sent there.
type PeerQueues = BTreeMap<(u64, RaftLane), mpsc::Sender<Vec<u8>>>;

/// The ways to the other peers. Cloned freely.
#[derive(Clone)]
pub(crate) struct PeerTransport(Arc<PeerTransportInner>);

struct PeerTransportInner {
    own: LocalPeer,
    identity: ArcSwap<TlsIdentity>,
    book: PeerAddressBook,
    /// Weak: consensus holds its transport.
    consensus: OnceLock<(RaftInputSender, Weak<ConsensusHandle>)>,
    /// What this peer's own messages say of the time.
    clocks: OnceLock<Arc<ClockSkewDetector>>,
    /// What they say of its disks.
    disks: OnceLock<Arc<DiskMonitor>>,
    /// When this peer could last lead.
    able: Mutex<Instant>,
    /// How the other peers are.
    told: PeerHealthTable,
    runtime: Handle,
    queues: Mutex<PeerQueues>,
    /// Of each peer, what ends with the stream of its heartbeats.
    pulses: Mutex<BTreeMap<u64, CancellationToken>>,
    /// When a peer last took a piece of a snapshot.
    fetching: Mutex<BTreeMap<u64, Instant>>,
    /// Peers whose process has ended, as far as is known.
    gone: Mutex<BTreeSet<u64>>,
    /// Changes when a peer says that it has started.
    started: watch::Sender<()>,
    /// Cancelled once consensus is attached.
    attached: CancellationToken,
    /// Peers that a certificate of another time keeps away.
    untimely: Mutex<BTreeSet<u64>>,
    /// What was heard of the others' logs.
    heard: Arc<PeerProgressStore>,
    /// Cancelled once another peer has said that this one was removed from the group.
    left: CancellationToken,
    /// Cancelled once another peer has said that the disk of this one was put back.
    put_back: CancellationToken,
    /// The leader that did not answer the last call which was handed on to it.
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
    /// Ways as the peer `own` with its certificate and its directory; they run on the current runtime.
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

    /// Tells whose messages these are. Until then none can be sent.
    pub(crate) fn attach(&self, replicated: &ReplicatedState, disks: &Arc<DiskMonitor>) {
        let consensus = replicated.consensus();
        let _ = self.0.disks.set(Arc::clone(disks));
        let _ = self.0.clocks.set(Arc::clone(replicated.clocks()));
        let _ = self.0.consensus.set((consensus.inlet(), Arc::downgrade(consensus)));
        self.0.attached.cancel();
    }

    /// `None` before it has started and after it has stopped. Never for consensus's own threads, or within its steps: whoever drops
    /// it last waits for them.
    pub(super) fn consensus(&self) -> Option<Arc<ConsensusHandle>> {
        self.0.consensus.get()?.1.upgrade()
    }

    /// `None` before it has started.
    pub(super) fn inlet(&self) -> Option<&RaftInputSender> {
        Some(&self.0.consensus.get()?.0)
    }

    /// The same as soon as it has started; `None` if it never will.
    pub(super) async fn until_inlet(&self) -> Option<&RaftInputSender> {
        if self.inlet().is_none() {
            self.0.put_back.run_until_cancelled(self.0.attached.cancelled()).await?;
        }
        self.inlet()
    }

    pub(crate) fn own(&self) -> &LocalPeer {
        &self.0.own
    }

    /// What this peer shows to others.
    pub(crate) fn identity(&self) -> Arc<TlsIdentity> {
        self.0.identity.load_full()
    }

    /// The leader that did not answer the last call which was handed on to it, if there is one.
    pub(crate) fn silent(&self) -> &watch::Sender<Option<u64>> {
        &self.0.silent
    }

    /// New connections show `identity` from now on.
    pub(crate) fn show(&self, identity: TlsIdentity) {
        self.0.identity.store(Arc::new(identity));
    }

    pub(super) fn book(&self) -> &PeerAddressBook {
        &self.0.book
    }

    /// A new connection to a peer, opened at its first call.
    pub(super) fn channel(&self, peer: u64) -> Result<Channel, Status> {
        Ok(self.target(&self.address(peer)?)?.lazy())
    }

    /// The same for answers that are read as slowly as their readers like: so many `unread` ones hold up no others.
    pub(super) fn channel_for(&self, peer: u64, unread: u32) -> Result<Channel, Status> {
        Ok(self.target(&self.address(peer)?)?.lazy_for(unread))
    }

    pub(super) fn channel_to(&self, address: &str) -> Result<Channel, Status> {
        Ok(self.target(address)?.lazy())
    }

    fn address(&self, peer: u64) -> Result<String, Status> {
        let unknown = || format!("it is not known where peer {peer:016x} is");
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

    /// The same for snapshots, over however slow a link.
    pub(super) fn patient_client(&self, peer: u64) -> Result<PeerClient<Channel>, Status> {
        let channel = self.target(&self.address(peer)?)?.lazy_patient();
        Ok(PeerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Whether a peer takes a new connection and answers on it, whatever it says.
    pub(super) async fn answers(&self, peer: u64) -> bool {
        let Ok(mut client) = self.client(peer) else { return false };
        match timeout(ANSWER_MAX, client.reach(ReachRequest {})).await {
            Ok(Err(status)) => !is_transport(&status),
            Ok(Ok(_)) => true,
            Err(_) => false,
        }
    }

    /// When this peer could last lead, see [`Reach`](super::leader_eligibility::LeaderEligibility).
    pub(crate) fn able(&self) -> Instant {
        *locked(&self.0.able)
    }

    /// It could at that time.
    pub(super) fn note_able(&self, at: Instant) {
        *locked(&self.0.able) = at;
    }

    /// Whether it can now, as far as others are told. One whose clock is wrong would hand over again at once.
    pub(super) fn can_lead(&self, voters: &[u64]) -> bool {
        let is_right =
            |clocks: &Arc<ClockSkewDetector>| clocks.wrong(voters, clocks.now()).is_none();
        self.able().elapsed() < ABLE && self.0.clocks.get().is_none_or(is_right)
    }

    /// How the other peers are, as they told.
    pub(super) fn told(&self) -> &PeerHealthTable {
        &self.0.told
    }

    /// A peer takes a snapshot's bytes.
    pub(super) fn note_fetching(&self, peer: u64) {
        locked(&self.0.fetching).insert(peer, Instant::now());
    }

    /// When a peer last took some.
    pub(super) fn fetched(&self, peer: u64) -> Option<Instant> {
        locked(&self.0.fetching).get(&peer).copied()
    }

    /// Whether a peer's process has ended, and it was not heard since.
    pub(super) fn is_gone(&self, peer: u64) -> bool {
        locked(&self.0.gone).contains(&peer)
    }

    /// A peer's process has ended.
    pub(super) fn note_gone(&self, peer: u64) {
        locked(&self.0.gone).insert(peer);
    }

    /// A peer has said hello.
    pub(super) fn note_back(&self, peer: u64) {
        locked(&self.0.gone).remove(&peer);
        self.note_untimely(peer, false);
    }

    /// A peer has started: ways that were cut are tried again at once.
    pub(super) fn note_started(&self) {
        self.0.started.send_replace(());
    }

    /// Whether a peer is away because a certificate is good at another time: one of the two has a wrong clock.
    pub(super) fn is_untimely(&self, peer: u64) -> bool {
        locked(&self.0.untimely).contains(&peer)
    }

    /// Notes whether it is. Answers whether that is news to tell.
    fn note_untimely(&self, peer: u64, is_untimely: bool) -> bool {
        let mut untimely = locked(&self.0.untimely);
        if is_untimely {
            return untimely.insert(peer);
        }
        untimely.remove(&peer);
        false
    }

    /// Cancelled once this peer was told that it is no part of the group any more.
    pub(crate) fn left(&self) -> &CancellationToken {
        &self.0.left
    }

    /// Another peer says that this one was removed, which is for ever.
    pub(super) fn note_left(&self) {
        if !self.0.left.is_cancelled() {
            tracing::error!(
                "this coordinator was removed from its group; stop it, and remove its directory"
            );
            self.0.left.cancel();
        }
    }

    /// What was heard of the others' logs.
    pub(crate) fn heard(&self) -> &Arc<PeerProgressStore> {
        &self.0.heard
    }

    /// Why this peer takes part no more, if another one has ever said that its disk was put back.
    pub(crate) fn put_back(&self) -> Option<String> {
        let why = self.0.heard.put_back()?;
        Some(format!(
            "this coordinator takes part in its group no more: {why}; keep this directory until that one votes"
        ))
    }

    /// Waits until another peer says so.
    pub(crate) async fn until_put_back(&self) {
        self.0.put_back.cancelled().await;
    }

    /// Another peer has refused what this one said: perhaps for good.
    fn heed(&self, refusal: &Status) {
        if removed_members::is_refusal(refusal.metadata().as_ref()) {
            self.note_left();
        }
        if rollback_detection::is_refusal(refusal.metadata()) && !self.0.put_back.is_cancelled() {
            self.0.heard.note_put_back(refusal.message());
            // From here on it says nothing, so that no vote of it counts.
            self.0.put_back.cancel();
            self.0.heard.save();
        }
    }

    /// Says hello to all others before anything else is said. One whose disk was put back learns of it here, before it has a vote.
    pub(crate) async fn greet(&self, status: &runyard_consensus::RaftStatus) {
        let now = PeerProgress::from(status);
        let others = self.0.book.all().into_keys().filter(|peer| *peer != self.0.own.peer);
        let greeted = others.map(|peer| async move {
            let hello = tokio_stream::once(self.0.own.hello(peer, now));
            let mut client = self.client(peer)?;
            let answer = tokio::time::timeout(CONNECT_MAX, client.deliver(hello)).await;
            answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
        });
        // Of one that is away nothing is learnt.
        for refusal in join_all(greeted).await.into_iter().filter_map(Result::err) {
            self.heed(&refusal);
        }
    }

    /// What became of a peer to which the way broke. Where nobody listens any more, its process has ended: that is known
    /// long before its silence tells.
    async fn look_after(&self, peer: u64) {
        let Some(address) = self.0.book.address(peer) else { return self.unreachable(peer) };
        let knock = async || {
            let tried = timeout(CONNECT_MAX, TcpStream::connect(&address)).await;
            tried.map(|tried| tried.map(drop).map_err(|error| error.kind()))
        };
        let mut tried = knock().await;
        // A process that ends may close its connections before its port. Who follows has nothing to say that would tell later.
        if matches!(tried, Ok(Ok(()) | Err(ErrorKind::ConnectionReset))) {
            tokio::time::sleep(ENDING).await;
            tried = knock().await;
        }
        // Its word on a certificate does not always arrive, so that stands for as long as somebody listens there.
        if tried != Ok(Ok(())) {
            self.note_untimely(peer, false);
        }
        if tried != Ok(Err(ErrorKind::ConnectionRefused)) {
            return self.unreachable(peer);
        }
        self.note_gone(peer);
        if let Some(inlet) = self.inlet() {
            inlet.gone(PeerId(peer));
        }
    }

    /// Has raft say again what a peer may not have heard, or not have answered.
    pub(super) fn unreachable(&self, peer: u64) {
        if let Some(inlet) = self.inlet() {
            inlet.unreachable(PeerId(peer));
        }
    }

    /// From any thread, and not in the name of whoever happens to step consensus.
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

    /// Sends what is queued for a peer until the coordinator stops.
    async fn keep(self, peer: u64, lane: RaftLane, mut queue: mpsc::Receiver<Vec<u8>>) {
        let (mut pause, mut started) = (RETRY_INTERVAL, self.0.started.subscribe());
        let mut is_told = false;
        // A way is opened when there is something to say.
        while let Some(first) = queue.recv().await {
            if self.left().is_cancelled() || self.0.put_back.is_cancelled() {
                continue;
            }
            let opened = Instant::now();
            started.mark_unchanged();
            match self.stream((peer, lane), first, &mut queue).await {
                Ok(()) => return,
                Err(status) => {
                    self.heed(&status);
                    if opened.elapsed() > RETRY_INTERVAL_MAX {
                        pause = RETRY_INTERVAL;
                        // A dial that nobody answers takes as long, but only a way that has stood is cut anew.
                        if !is_unconnected(&status) {
                            is_told = false;
                        }
                    }
                    // Of two lanes the one that is always tried.
                    let is_news = lane == RaftLane::Pulse
                        && is_cert_time_error(&status)
                        && self.note_untimely(peer, true);
                    // Said once, and not for as long as it is away. A wrong clock shows only when a connection is made anew.
                    if !is_told || is_news {
                        is_told = true;
                        let peer = format_args!("{peer:016x}");
                        tracing::warn!(%peer, %status, "the way to a peer is cut");
                    }
                }
            }
            if lane == RaftLane::Pulse
                && let Some(pulse) = locked(&self.0.pulses).remove(&peer)
            {
                pulse.cancel();
            }
            self.look_after(peer).await;
            if timeout(pause, started.changed()).await.is_ok() {
                // If it is this one, it answers nobody before it has heard its leader: the heartbeats that waited will do.
                continue;
            }
            pause = (pause * 2).min(RETRY_INTERVAL_MAX);
            // What waited is old by now; raft says it again, once it knows that it is lost.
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
        // Behind a long entry no ping comes through in time, so that stream ends with the other one.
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
            // The first stream is judged by it. This one may come later and know of less, which a program of before would
            // take for a disk that was put back.
            hello.durable_index = u64::MAX;
        }
        let clocks = self.0.clocks.get().ok_or_else(stopping)?;
        let mut time = ClockGossipSender::new(Arc::clone(clocks), peer);
        let disks = self.0.disks.get().ok_or_else(stopping)?;
        let mut health = health::HealthGossipSender::new(Arc::clone(disks));
        // Ends with the coordinator only; of a stream that broke, its call tells.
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
                // What waits in a long queue tells a time that is past.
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
            // Whichever ends, the stream is over, and what is lost raft says again.
            ended = client.deliver(ReceiverStream::new(receive)) => {
                ended?;
                Err(Status::unavailable("the peer ended the stream"))
            }
            () = pulse.cancelled() => Err(Status::unavailable("the peer does not hear heartbeats")),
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
