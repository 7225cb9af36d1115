//! Admission: picks the revision for a request, and waits for a slot on one of its replicas.
//!
//! A *slot* is the capacity for one concurrent request. The *stable* revision is the split's
//! `fallback`.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use http::request::Parts;
use http::{HeaderMap, StatusCode};

use crate::deployment::Deployment;
use crate::exchange::RequestAttempt;
use crate::replica::ReplicaState;
use crate::response::Refusal;
use crate::revision::Revision;
use crate::route::{to_duration, to_ms};
use crate::slots::{QueueTicket, SlotShortage};
use crate::traffic_split::TrafficSplit;
use crate::watch::{RequestProfile, RoutingTicket};
use crate::{headers, poll};

const QUEUE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The longest wait for a busy canary, after which the stable revision gets the request.
const CANARY_WAIT_MAX: Duration = Duration::from_secs(1);
/// The longest wait for a replica to start, if the revision has no readiness timeout.
const START_WAIT_DEFAULT: Duration = Duration::from_secs(600);
/// The longest wait for the route that gives a ready revision its first weight.
const WEIGHT_WAIT_MAX: Duration = Duration::from_secs(5);
/// How often a request may pick a revision, if routes keep changing under it.
const PICKS_MAX: usize = 8;

/// How a request's revision is picked.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RevisionSelection {
    /// By weight. `user` is the hash of the sticky header.
    Weighted { user: Option<u64> },
    /// By `x-runyard-revision`. No other revision may answer.
    Preview(u32),
}

impl RevisionSelection {
    pub(crate) fn from_headers(request: &HeaderMap, split: &TrafficSplit) -> Result<Self, Refusal> {
        let Some(number) = headers::optional(request, headers::REVISION) else {
            return Ok(Self::Weighted { user: split.user_hash(request) });
        };
        let number = number.to_str().ok().and_then(|text| text.parse().ok());
        number.map(Self::Preview).ok_or_else(|| {
            Refusal::new(StatusCode::BAD_REQUEST, "x-runyard-revision must be a revision number")
        })
    }

    fn user(self) -> Option<u64> {
        match self {
            Self::Weighted { user } => user,
            Self::Preview(_) => None,
        }
    }
}

/// Begins an attempt on a replica that is not in `tried`. A retry names its revision in
/// `preferred`. A [poll] of a sleeping model gets a refusal with status 200.
pub(crate) async fn admit(
    deployment: &Arc<Deployment>,
    request: &Parts,
    selection: RevisionSelection,
    mut preferred: Option<Arc<Revision>>,
    tried: &[Arc<ReplicaState>],
) -> Result<RequestAttempt, Refusal> {
    // The watch, which compares revisions statistically, must see only requests that reached
    // their revision by chance, and no polls.
    let mut is_random = preferred.is_none();
    let arrived = Instant::now();
    let mut now = arrived;
    for _ in 0..PICKS_MAX {
        let mut split = deployment.traffic_split();
        if split.awaits_weight && matches!(selection, RevisionSelection::Weighted { .. }) {
            Box::pin(wait_for_weight(deployment)).await;
            (split, now) = (deployment.traffic_split(), Instant::now());
        }

        let revision = match preferred.take() {
            Some(revision) => revision,
            None => pick(deployment, &split, selection)?,
        };

        let user = selection.user();
        let profile = RequestProfile::new(request, user, &revision.spec().readiness_probe.path);
        let is_poll = poll::is_poll(request, profile.class());
        is_random &= !is_poll;
        let mut slot = if is_poll {
            revision.slots().acquire_for_poll(tried, now)
        } else {
            revision.slots().acquire(user, tried, /* ticket */ None, now)
        };
        if !is_poll && let Err(shortage @ (SlotShortage::Busy | SlotShortage::Starting)) = slot {
            slot = Box::pin(wait_for_slot(deployment, &revision, selection, tried, shortage)).await;
            now = Instant::now();
        }

        match slot {
            Ok(replica) => {
                let mut attempt =
                    RequestAttempt::begin(deployment, revision, replica, profile.class(), now);
                (attempt.arrived, attempt.is_poll) = (arrived, is_poll);
                if is_random && let RevisionSelection::Weighted { user } = selection {
                    let ticket = RoutingTicket::new(attempt.revision.number, &split.shares, user);
                    let replica = &attempt.replica.spec;
                    attempt.may_be_mirrored = split.shadow.is_some();
                    attempt.observation =
                        Some(deployment.watch.begin_observation(ticket, profile, replica, now));
                }
                return Ok(attempt);
            }
            Err(SlotShortage::Starting) if is_poll && !revision.readiness().failed => {
                return Err(Refusal::new(StatusCode::OK, "asleep"));
            }
            // A new route has removed the replicas. Pick again once it is published.
            Err(SlotShortage::Unavailable) => deployment.wait_for_route_update(),
            Err(shortage) => {
                revision.slots().count_rejection(now);
                if is_random && let RevisionSelection::Weighted { user } = selection {
                    let ticket = RoutingTicket::new(revision.number, &split.shares, user);
                    deployment.watch.record_refusal(&ticket, now);
                }
                let stable = overflow_target(&deployment.traffic_split(), &revision, selection);
                let waited = now - arrived;
                preferred = Some(stable.ok_or_else(|| match shortage {
                    SlotShortage::Starting if waited >= wait_limit(&revision, shortage) => {
                        refusal_after_wait(deployment, &revision, waited)
                    }
                    _ => refusal(deployment, shortage),
                })?);
                is_random = false;
            }
        }
    }
    Err(refusal(deployment, SlotShortage::Unavailable))
}

fn pick(
    deployment: &Deployment,
    split: &TrafficSplit,
    selection: RevisionSelection,
) -> Result<Arc<Revision>, Refusal> {
    match selection {
        RevisionSelection::Weighted { user } => {
            let drawn = split.draw(&deployment.gateway_context.rng, user);
            drawn.cloned().ok_or_else(|| refusal(deployment, SlotShortage::Unavailable))
        }
        RevisionSelection::Preview(number) => {
            split.previewable_revision(number).cloned().ok_or_else(|| {
                let name = &deployment.name;
                let error = format!(
                    "revision {number} of `{name}` is not ready or not being rolled out; see \
                 `runyard deploy get {name}`"
                );
                Refusal::new(StatusCode::NOT_FOUND, error)
            })
        }
    }
}

/// Returns the stable revision, if it takes the requests that `busy_revision` cannot.
fn overflow_target(
    split: &TrafficSplit,
    busy_revision: &Revision,
    selection: RevisionSelection,
) -> Option<Arc<Revision>> {
    let stable = split.fallback.as_ref().filter(|stable| stable.number != busy_revision.number)?;
    let is_canary = busy_revision.spec().is_rolling_out || split.has_traffic(stable.number);
    (is_canary && matches!(selection, RevisionSelection::Weighted { .. }))
        .then(|| Arc::clone(stable))
}

fn refusal(deployment: &Deployment, shortage: SlotShortage) -> Refusal {
    let name = &deployment.name;
    match shortage {
        SlotShortage::Busy => Refusal::unavailable(
            format!("`{name}` is overloaded"),
            "all replicas are at `max-concurrency`; try again later, or add replicas".into(),
        ),
        SlotShortage::Starting | SlotShortage::Unavailable => Refusal::unavailable(
            format!("no revision of `{name}` is ready"),
            deployment.unavailable_reason(),
        ),
    }
}

/// Refuses a request that has waited in vain for a replica to start.
fn refusal_after_wait(deployment: &Deployment, revision: &Revision, waited: Duration) -> Refusal {
    let name = &deployment.name;
    let cause = if revision.spec().replicas.is_empty() {
        "none has started, for example because other work holds the GPU".into()
    } else {
        deployment.unavailable_reason()
    };
    Refusal::unavailable(
        format!("the request waited {}, and no replica of `{name}` got ready", to_ms(waited)),
        format!("{cause}; see `runyard why {name}`"),
    )
}

/// Waits until a ready revision gets its weight. The leader ends the deploy stage and sends that
/// route at the same time, so the first client can be faster than the route.
async fn wait_for_weight(deployment: &Deployment) {
    let deadline = tokio::time::Instant::now() + WEIGHT_WAIT_MAX;
    loop {
        // Subscribe first, so that a split that is published after the check is not missed.
        let published = deployment.split_published.notified();
        if !deployment.traffic_split().awaits_weight
            || tokio::time::timeout_at(deadline, published).await.is_err()
        {
            return;
        }
    }
}

/// Waits in the revision's queue until a slot is free, the time is up or the traffic has moved.
///
/// # Cancel safety
///
/// Dropping the future gives up the place in the queue.
async fn wait_for_slot(
    deployment: &Deployment,
    revision: &Revision,
    selection: RevisionSelection,
    tried: &[Arc<ReplicaState>],
    mut shortage: SlotShortage,
) -> Result<Arc<ReplicaState>, SlotShortage> {
    let is_canary = overflow_target(&deployment.traffic_split(), revision, selection).is_some();
    let mut limit = wait_limit(revision, shortage);
    if is_canary {
        limit = limit.min(CANARY_WAIT_MAX);
    }

    let queued_at = Instant::now();
    let (ticket, is_first) = {
        let mut slots = revision.slots();
        (slots.enqueue(shortage, queued_at), slots.queue_len() == 1)
    };
    let Some(ticket) = ticket else { return end_hold(revision, tried).ok_or(shortage) };
    let guard = QueueGuard { revision, ticket, is_abandoned: true };
    if is_first && shortage == SlotShortage::Starting {
        deployment.notify_changed();
    }

    let mut acquired = poll_fn(|context| {
        // Read the split under the lock, so that the wake-up after a change is not missed.
        let mut slots = revision.slots();
        if !is_eligible(&deployment.traffic_split(), revision.number, selection) {
            return Poll::Ready(Err(SlotShortage::Unavailable));
        }
        match slots.acquire(selection.user(), tried, Some(ticket), Instant::now()) {
            Err(current @ (SlotShortage::Busy | SlotShortage::Starting)) => {
                shortage = current;
                slots.set_waker(ticket, context.waker());
                Poll::Pending
            }
            result => Poll::Ready(result),
        }
    });

    loop {
        if let Ok(result) = tokio::time::timeout(limit, &mut acquired).await {
            guard.leave();
            return result;
        }

        // The replicas may have gone meanwhile. The time for which requests were held does not count
        // towards `queue-timeout`.
        limit = if revision.slots().is_starting() {
            wait_limit(revision, SlotShortage::Starting).saturating_sub(queued_at.elapsed())
        } else {
            let since_hold = revision.slots().held_at().map_or(Duration::MAX, |at| at.elapsed());
            wait_limit(revision, SlotShortage::Busy).saturating_sub(since_hold)
        };
        if is_canary || limit.is_zero() {
            let slot = end_hold(revision, tried);
            guard.leave();
            return slot.ok_or(shortage);
        }
    }
}

/// Finds a slot for a request that cannot wait, in case only `target-concurrency` keeps it out.
fn end_hold(revision: &Revision, tried: &[Arc<ReplicaState>]) -> Option<Arc<ReplicaState>> {
    if revision.spec().target_concurrency == 0 {
        return None;
    }
    revision.slots().acquire_at_once(tried, Instant::now())
}

fn wait_limit(revision: &Revision, shortage: SlotShortage) -> Duration {
    if shortage == SlotShortage::Starting {
        return revision.readiness_timeout().unwrap_or(START_WAIT_DEFAULT);
    }
    revision.spec().traffic.queue_timeout.map_or(QUEUE_TIMEOUT_DEFAULT, to_duration)
}

fn is_eligible(split: &TrafficSplit, number: u32, selection: RevisionSelection) -> bool {
    match selection {
        RevisionSelection::Weighted { .. } => {
            split.has_traffic(number)
                || split.fallback.as_ref().is_some_and(|serving| serving.number == number)
        }
        RevisionSelection::Preview(_) => split.previewable_revision(number).is_some(),
    }
}

struct QueueGuard<'a> {
    revision: &'a Revision,
    ticket: QueueTicket,
    /// The client has given up.
    is_abandoned: bool,
}

impl QueueGuard<'_> {
    fn leave(mut self) {
        self.is_abandoned = false;
        drop(self);
    }
}

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        let now = Instant::now();
        self.revision.slots().dequeue(self.ticket, now);
        // Most clients time out before the gateway does, and their requests have failed too.
        let is_starting = self.revision.slots().is_starting();
        if self.is_abandoned && is_starting {
            self.revision.answers().at(now).unavailable += 1;
        }
    }
}
