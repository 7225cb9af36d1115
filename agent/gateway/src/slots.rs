//! A revision's replicas, the requests in flight to each, and the queue of requests that wait.
//!
//! One lock guards all three. A replica that has been removed therefore never gains a request.
//!
//! A *slot* is the capacity for one request in flight. Each replica has `max_concurrency` of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::{Duration, Instant};

use runyard_transport::NodeTls;

use crate::concurrency::ConcurrencyMeter;
use crate::hold::{ReplicaCounts, ScaleUpHold};
use crate::outcome::{Outcomes, RequestEnding};
use crate::replica::ReplicaState;
use crate::rng::AtomicRng;
use crate::route::RouteRevision;

/// How many requests a user's replica may have beyond twice those of the least loaded one.
const STICKY_SURPLUS: u32 = 4;

/// By how many requests polls may exceed `max_concurrency`, so that a full replica still answers them.
const POLL_SURPLUS: u32 = 8;

const MAX_CONCURRENCY_DEFAULT: u32 = 1_024;
const MAX_QUEUE_DEFAULT: u32 = 1_024;

/// Why a request gets no slot now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotShortage {
    /// All replicas are at their limit, or earlier requests are waiting.
    Busy,
    /// The revision will take requests: it is autoscaled and has no reachable replica, or it is awaited.
    Starting,
    /// The revision cannot serve the request, however long it waits.
    Unavailable,
}

/// A place in the queue. Lower tickets are served first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueTicket(u64);

#[derive(Debug)]
struct QueuedRequest {
    waker: Waker,
    since: Instant,
}

#[derive(Debug)]
pub(crate) struct ReplicaSlots {
    replicas: Vec<Arc<ReplicaState>>,
    max_concurrency: u32,
    max_queue: u32,
    is_autoscaled: bool,
    is_awaited: bool,
    hold: ScaleUpHold,
    queue: BTreeMap<QueueTicket, QueuedRequest>,
    last_ticket: QueueTicket,
    /// The first rejection since a response last completed or the revision was idle.
    stalled_since: Option<Instant>,
    pub(crate) concurrency_meter: ConcurrencyMeter,
    pub(crate) in_flight: u64,
    /// The part of `in_flight` that the meter leaves out.
    polls_in_flight: u64,
    pub(crate) requests: u64,
    /// How many of `requests` were polls.
    pub(crate) polls: u64,
    pub(crate) outcomes: Outcomes,
    pub(crate) rejected: u64,
}

impl ReplicaSlots {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            replicas: Vec::new(),
            max_concurrency: MAX_CONCURRENCY_DEFAULT,
            max_queue: MAX_QUEUE_DEFAULT,
            is_autoscaled: false,
            is_awaited: false,
            hold: ScaleUpHold::default(),
            queue: BTreeMap::new(),
            last_ticket: QueueTicket::default(),
            stalled_since: None,
            concurrency_meter: ConcurrencyMeter::new(now),
            in_flight: 0,
            polls_in_flight: 0,
            requests: 0,
            polls: 0,
            outcomes: Outcomes::default(),
            rejected: 0,
        }
    }

    pub(crate) fn replicas(&self) -> &[Arc<ReplicaState>] {
        &self.replicas
    }

    /// Returns whether requests get [`SlotShortage::Starting`].
    pub(crate) fn is_starting(&self) -> bool {
        self.is_awaited || self.is_autoscaled && !self.replicas.iter().any(|it| it.is_reachable())
    }

    /// Applies a route, or the revision's removal from it. Returns the newly added replicas.
    pub(crate) fn update(
        &mut self,
        spec: Option<&RouteRevision>,
        drain_timeout: Duration,
        tls: Option<&NodeTls>,
    ) -> Vec<Arc<ReplicaState>> {
        let routed = spec.map_or(&[][..], |spec| &spec.replicas);
        let had_replicas = !self.replicas.is_empty();
        for removed in self.replicas.extract_if(.., |state| !routed.contains(&state.spec)) {
            removed.start_draining(drain_timeout);
        }

        self.is_autoscaled = spec.is_some_and(|spec| spec.autoscaled);
        self.is_awaited = spec.is_some_and(|spec| spec.is_awaited);
        if let Some(spec) = spec {
            self.max_concurrency = spec.traffic.max_concurrency.unwrap_or(MAX_CONCURRENCY_DEFAULT);
            self.max_queue = spec.traffic.max_queue.unwrap_or(MAX_QUEUE_DEFAULT);
            self.hold.update(spec, Instant::now());
        }

        let added: Vec<_> = routed
            .iter()
            .filter(|replica| !self.replicas.iter().any(|state| state.spec == **replica))
            .map(|replica| Arc::new(ReplicaState::new(replica.clone(), tls.cloned())))
            .collect();
        self.replicas.extend_from_slice(&added);
        if had_replicas && self.replicas.is_empty() {
            let now = Instant::now();
            self.concurrency_meter = ConcurrencyMeter::new(now);
            self.on_load_changed(now);
        }
        added
    }

    /// Takes a slot, preferably on a replica that is not in `tried`. A request without a ticket
    /// cannot overtake the requests in the queue. `user` is the hash of the sticky header.
    pub(crate) fn acquire(
        &mut self,
        user: Option<u64>,
        tried: &[Arc<ReplicaState>],
        ticket: Option<QueueTicket>,
        now: Instant,
    ) -> Result<Arc<ReplicaState>, SlotShortage> {
        // A retry has waited already.
        let target = self.hold.target().filter(|it| *it < self.max_concurrency && tried.is_empty());
        let replica = match self.pick(user, tried, target.unwrap_or(self.max_concurrency)) {
            Err(SlotShortage::Busy) if target.is_some() => self.pick_above_target(user, now),
            Err(SlotShortage::Starting) => {
                self.hold.on_no_replica(now);
                Err(SlotShortage::Starting)
            }
            picked => picked,
        }?;
        if self.queue.keys().next().copied() != ticket {
            return Err(SlotShortage::Busy);
        }

        if let Some(ticket) = ticket {
            self.queue.remove(&ticket);
        }
        self.occupy(&replica, now);
        Ok(replica)
    }

    /// Takes any free slot, whatever the target and the queue, for a request that cannot wait.
    pub(crate) fn acquire_at_once(
        &mut self,
        tried: &[Arc<ReplicaState>],
        now: Instant,
    ) -> Option<Arc<ReplicaState>> {
        let replica = self.pick(/* user */ None, tried, self.max_concurrency).ok()?;
        self.occupy(&replica, now);
        Some(replica)
    }

    /// Takes a slot for a poll, which never waits and does not count as concurrency. The shortage is
    /// `Starting` only if no replica has crashed.
    pub(crate) fn acquire_for_poll(
        &mut self,
        tried: &[Arc<ReplicaState>],
        now: Instant,
    ) -> Result<Arc<ReplicaState>, SlotShortage> {
        let limit = self.max_concurrency.saturating_add(POLL_SURPLUS);
        let has_crashed = || !self.is_awaited && self.replicas.iter().any(|it| it.was_ever_ready());
        let replica = match self.pick(/* user */ None, tried, limit) {
            Err(SlotShortage::Starting) if has_crashed() => Err(SlotShortage::Unavailable),
            picked => picked,
        }?;

        self.polls_in_flight += 1;
        self.polls += 1;
        self.occupy(&replica, now);
        Ok(replica)
    }

    fn occupy(&mut self, replica: &ReplicaState, now: Instant) {
        replica.in_flight.fetch_add(1, Ordering::Relaxed);
        self.in_flight += 1;
        self.requests += 1;
        self.on_load_changed(now);
    }

    /// Picks a replica when all have reached the target, unless the request is held for scaling.
    fn pick_above_target(
        &mut self,
        user: Option<u64>,
        now: Instant,
    ) -> Result<Arc<ReplicaState>, SlotShortage> {
        let free = self.pick(user, &[], self.max_concurrency);
        let started = self.replicas.iter().filter(|replica| replica.was_ever_ready()).count();
        let counts = ReplicaCounts { routed: self.replicas.len(), started };
        let queued_at = self.queue.values().next().map(|first| first.since);
        let limit = self.hold.limit(counts, queued_at, now);
        let Some(limit) = limit.filter(|limit| *limit < self.max_concurrency && free.is_ok())
        else {
            return free;
        };

        self.pick(user, &[], limit).inspect_err(|_| self.hold.held_at = Some(now))
    }

    /// Picks a replica with fewer than `limit` requests.
    fn pick(
        &self,
        user: Option<u64>,
        tried: &[Arc<ReplicaState>],
        limit: u32,
    ) -> Result<Arc<ReplicaState>, SlotShortage> {
        match self.pick_untried(user, tried, limit) {
            // A retry that waits for another replica would block the queue behind it, so it may
            // take one that it has tried.
            Err(SlotShortage::Busy) if !tried.is_empty() => self.pick_untried(user, &[], limit),
            picked => picked,
        }
        .cloned()
    }

    /// Picks the less loaded of the next two replicas below `limit`. Always picking the least loaded
    /// would send nearly everything to a replica that fails quickly. Replicas that have left the
    /// rotation are a last resort.
    ///
    /// A `user` instead gets the replica below `limit` that ranks highest for them, which has their
    /// prefix in its cache. The ranks are the same at each gateway, and a new replica takes only its own
    /// share of the users (rendezvous hashing). `limit` may be far above what a server can do, so a replica
    /// with much more load than another has no room either.
    fn pick_untried(
        &self,
        user: Option<u64>,
        tried: &[Arc<ReplicaState>],
        limit: u32,
    ) -> Result<&Arc<ReplicaState>, SlotShortage> {
        if self.is_starting() {
            return Err(SlotShortage::Starting);
        }

        let start = self.requests as usize % self.replicas.len().max(1);
        let (before, after) = self.replicas.split_at(start);
        let untried =
            after.iter().chain(before).filter(|replica| replica.is_untried_and_was_ready(tried));
        if untried.clone().next().is_none() {
            return Err(SlotShortage::Unavailable);
        }

        let is_any_ready = untried.clone().any(|replica| replica.is_ready());
        let free = untried
            .filter(|replica| replica.is_ready() || !is_any_ready)
            .filter(|replica| replica.requests_in_flight() < limit);
        let picked = match user {
            Some(user) => {
                let least = free.clone().map(|it| it.requests_in_flight()).min().unwrap_or(0);
                let most = least.saturating_mul(2).saturating_add(STICKY_SURPLUS);
                free.filter(|it| it.requests_in_flight() < most).max_by_key(|replica| {
                    AtomicRng::new(user ^ u64::from(replica.spec.task.index.unwrap_or(0))).next()
                })
            }
            None => free.take(2).min_by_key(|replica| replica.requests_in_flight()),
        };
        picked.ok_or(SlotShortage::Busy)
    }

    /// Frees a slot. Returns whether it was the last one of a replica that has left the route.
    pub(crate) fn release(
        &mut self,
        replica: &ReplicaState,
        ending: RequestEnding,
        is_poll: bool,
        now: Instant,
    ) -> bool {
        let was_last = replica.in_flight.fetch_sub(1, Ordering::Relaxed) == 1;
        self.in_flight -= 1;
        self.polls_in_flight -= u64::from(is_poll);
        if !is_poll {
            self.outcomes.add(ending);
        }
        if matches!(ending, RequestEnding::Success | RequestEnding::ClientError) {
            self.stalled_since = None;
        }
        self.on_load_changed(now);
        was_last && replica.is_draining()
    }

    /// Joins the queue, unless it is full.
    pub(crate) fn enqueue(&mut self, shortage: SlotShortage, now: Instant) -> Option<QueueTicket> {
        // Without a waiting request, a revision would never leave zero replicas.
        let limit = self.max_queue.max(u32::from(shortage == SlotShortage::Starting));
        if self.queue_len() >= limit {
            return None;
        }

        self.last_ticket.0 += 1;
        self.queue
            .insert(self.last_ticket, QueuedRequest { waker: Waker::noop().clone(), since: now });
        self.on_load_changed(now);
        Some(self.last_ticket)
    }

    pub(crate) fn set_waker(&mut self, ticket: QueueTicket, waker: &Waker) {
        self.queue.entry(ticket).and_modify(|queued| queued.waker.clone_from(waker));
    }

    pub(crate) fn dequeue(&mut self, ticket: QueueTicket, now: Instant) {
        if self.queue.remove(&ticket).is_some() {
            self.on_load_changed(now);
        }
    }

    /// Makes all waiting requests check the replicas and the traffic split again.
    pub(crate) fn wake_all(&self) {
        self.queue.values().for_each(|queued| queued.waker.wake_by_ref());
    }

    /// Advances the meter, and lets the first request check whether it is still held.
    pub(crate) fn tick(&mut self, now: Instant) {
        self.concurrency_meter.tick(now);
        self.wake_first();
    }

    /// Returns when a request was last held for a new replica.
    pub(crate) fn held_at(&self) -> Option<Instant> {
        self.hold.held_at
    }

    pub(crate) fn queue_len(&self) -> u32 {
        self.queue.len() as u32
    }

    /// Counts a request for which the revision had no capacity.
    pub(crate) fn count_rejection(&mut self, now: Instant) {
        self.rejected += 1;
        if self.in_flight > 0 {
            self.stalled_since.get_or_insert(now);
        }
    }

    /// Returns for how long the revision has turned requests away without completing any.
    pub(crate) fn stalled_for(&self, now: Instant) -> Duration {
        self.stalled_since.map_or(Duration::ZERO, |since| now - since)
    }

    fn on_load_changed(&mut self, now: Instant) {
        let concurrency = self.in_flight - self.polls_in_flight + u64::from(self.queue_len());
        // The requests that the last replica finishes after it has left must not wake another.
        let demand = if self.replicas.is_empty() { self.queue_len().into() } else { concurrency };
        self.concurrency_meter.set(demand, now);
        if concurrency == 0 {
            self.stalled_since = None;
        }
        self.wake_first();
    }

    fn wake_first(&self) {
        if let Some((_, first)) = self.queue.first_key_value() {
            first.waker.wake_by_ref();
        }
    }
}
