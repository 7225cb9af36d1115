//! The rule by which requests, releases, rollbacks and tasks take turns on GPUs.
//!
//! A *holder* has resources that its deployment can do without: it is a replica above `min`, or a warm
//! revision. A *claim* is a queued task or replica that waits only for holders. A holder yields when it is
//! idle, or when it has had its turn and the claim has waited long enough.
//!
//! The rule sees only durations and priority classes. `handover` applies it to the cluster.

/// Gateways report their load every second, so a shorter pause cannot be seen.
const IDLE_MS_MIN: u64 = 2_000;
const IDLE_MS_MAX: u64 = 30_000;
/// A busy replica's turn lasts twice as long as its start, and at least this long.
const TURN_MS_MIN: u64 = 10_000;
/// How long a busy replica keeps a task waiting, or a model of a lower class. After that, a claim is *overdue*.
const WAIT_MS: u64 = 2 * 60_000;
/// How long it keeps a task of a lower class waiting.
const OUTRANKED_TASK_WAIT_MS: u64 = 5 * 60_000;
/// How long an overdue task is not preempted once it is placed. Otherwise the next request would end its turn.
pub(crate) const TASK_TURN_MS: u64 = 60_000;
/// A warm revision's turn. Most bad models show at once, and gateways can then fall back on their own.
pub(crate) const WARM_MS: u64 = 60_000;
/// How long a busy revision's successor may try to preempt other work, before it takes that revision's place.
const SUCCESSOR_WAIT_MS: u64 = 5_000;

/// What a claim is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// A replica without which a request, a release or a rollback cannot go on, or one up to `min`.
    /// Requests fail after `timeout_ms`.
    Start { timeout_ms: u64 },
    /// A training, an evaluation or any other task of a run.
    Task,
    /// A further replica for a model that has too many requests.
    Load,
    /// A replica for which nothing waits, or a task that can follow another of its stage, as in a sweep.
    Standby,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Claim {
    pub(crate) need: Need,
    pub(crate) class: i32,
    /// For how long only holders have been in its way.
    pub(crate) waited_ms: u64,
    /// It has run before. If it took a replica in a short pause, the next request would stop it again.
    pub(crate) has_run: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Holder {
    Warm {
        replaced_ms: u64,
    },
    Replica {
        class: i32,
        /// The time since it was queued.
        age_ms: u64,
        /// It has `scale-down-after: never`, and so counts on giving way.
        stays_loaded: bool,
        /// `None` while one of its revision's replicas starts.
        turn: Option<Turn>,
    },
}

/// A ready replica's use of its resources. Limits follow `start_ms`, because yielding makes it start again.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Turn {
    pub(crate) start_ms: u64,
    pub(crate) ready_ms: u64,
    pub(crate) idle_ms: u64,
}

impl Need {
    /// Returns how long such a claim waits for a busy replica, or `None` if it takes only idle ones.
    pub(crate) fn patience_ms(self, is_outranked: bool) -> Option<u64> {
        match (self, is_outranked) {
            (Self::Start { .. }, false) => Some(0),
            (Self::Start { .. }, true) | (Self::Task, false) => Some(WAIT_MS),
            (Self::Task, true) => Some(OUTRANKED_TASK_WAIT_MS),
            (Self::Load | Self::Standby, _) => None,
        }
    }
}

impl Claim {
    pub(crate) fn is_overdue(&self) -> bool {
        matches!(self.need, Need::Start { .. } | Need::Task) && self.waited_ms >= WAIT_MS
    }
}

impl Holder {
    /// Returns whether the holder gives its resources to `claim` now.
    pub(crate) fn yields_to(&self, claim: &Claim) -> bool {
        let (class, age_ms, stays_loaded, turn) = match *self {
            Self::Warm { replaced_ms } => return replaced_ms >= WARM_MS,
            Self::Replica { class, age_ms, stays_loaded, turn } => {
                (class, age_ms, stays_loaded, turn)
            }
        };
        let is_outranked = claim.class < class;
        let patience_ms = claim.need.patience_ms(is_outranked);

        // A claim that needs several holders at once would never find all their turns over. So a
        // replica that was queued when the claim had waited long enough gets no turn.
        if patience_ms.is_some_and(|it| claim.waited_ms.saturating_sub(it.max(WAIT_MS)) > age_ms) {
            return true;
        }
        let Some(Turn { start_ms, ready_ms, idle_ms }) = turn else { return false };

        let has_paused = idle_ms >= start_ms.clamp(IDLE_MS_MIN, IDLE_MS_MAX);
        let is_idle = match claim.need {
            Need::Start { .. } | Need::Load => has_paused,
            Need::Task if stays_loaded && !claim.has_run => !is_outranked && has_paused,
            Need::Task | Need::Standby => !is_outranked && idle_ms >= IDLE_MS_MAX,
        };
        let mut turn_ms = start_ms.saturating_mul(2).max(TURN_MS_MIN);
        if let Need::Start { timeout_ms } = claim.need {
            // The requests must also outlast other models' turns, and their own replica's start.
            turn_ms = turn_ms.min(timeout_ms / 4);
        }
        is_idle || ready_ms >= turn_ms && patience_ms.is_some_and(|it| claim.waited_ms >= it)
    }

    /// Like [`Self::yields_to`], for a claim of the revision that replaces the holder's.
    pub(crate) fn yields_to_successor(&self, claim: &Claim) -> bool {
        match self {
            Self::Replica { turn: Some(turn), .. } if turn.idle_ms < IDLE_MS_MIN => {
                claim.waited_ms >= SUCCESSOR_WAIT_MS
            }
            Self::Replica { .. } | Self::Warm { .. } => true,
        }
    }
}
