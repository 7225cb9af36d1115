//! Selects the observations that the tests of a new revision may treat as independent.
//!
//! A revision is compared with the old one side by side while traffic is *split*, and with a
//! *baseline* of earlier observations once it serves alone.

use std::collections::BTreeSet;

/// The least time between two timed requests of a revision. A stall delays all requests in flight,
/// and must not count once for each.
const TIMING_GAP_MS: f64 = 100.0;
/// How often a user may count in a baseline or against one.
const USER_PERIOD_MS: f64 = 60_000.0;
/// The most entries in a set of users. A full set is emptied.
const USERS_MAX: usize = 200_000;

/// The kinds of observation, which are selected separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SampleKind {
    /// Whether a request failed.
    Outcome,
    Timing,
    /// The watched fields of a response's body.
    Fields,
    /// A client's feedback on a response.
    Score,
    /// A request that did not end well, whichever side was at fault.
    Failure,
}

/// How an observation counts for the revision under test.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct SampleRole {
    /// Whether the observation comes from the revision under test, and not from the old one.
    pub is_new: bool,
    /// Set if it counts in the side-by-side comparison: the probability that the new revision would
    /// serve it, strictly between 0 and 1.
    pub weight: Option<f64>,
    /// It counts in the baseline if it is the old revision's, and against the baseline otherwise.
    pub for_baseline: bool,
}

/// Limits how often one user, or one moment, counts. Its decisions never depend on which revision
/// served a request.
#[derive(Debug, Default)]
pub struct WatchSampler {
    split: SampleFilter,
    baseline: SampleFilter,
    period_end_ms: f64,
}

#[derive(Debug, Default)]
struct SampleFilter {
    users: BTreeSet<(u64, SampleKind)>,
    next_timing_ms: f64,
}

impl WatchSampler {
    /// Returns whether an observation counts in the side-by-side comparison. Sticky routing draws
    /// once per user, so each user counts once.
    pub fn admit_to_split(
        &mut self,
        kind: SampleKind,
        user: Option<u64>,
        weight: f64,
        now_ms: f64,
    ) -> bool {
        self.split.admit(kind, user, now_ms, TIMING_GAP_MS * weight)
    }

    /// Returns whether an observation counts in a baseline or against one.
    pub fn admit_to_baseline(&mut self, kind: SampleKind, user: Option<u64>, now_ms: f64) -> bool {
        if now_ms >= self.period_end_ms {
            self.baseline.users.clear();
            self.period_end_ms = now_ms + USER_PERIOD_MS;
        }
        self.baseline.admit(kind, user, now_ms, TIMING_GAP_MS)
    }
}

impl SampleFilter {
    fn admit(&mut self, kind: SampleKind, user: Option<u64>, now_ms: f64, gap_ms: f64) -> bool {
        let is_timing = kind == SampleKind::Timing;
        if is_timing && now_ms < self.next_timing_ms {
            return false;
        }

        if self.users.len() >= USERS_MAX {
            self.users.clear();
        }
        let is_first = user.is_none_or(|user| self.users.insert((user, kind)));
        if is_timing && is_first {
            self.next_timing_ms = now_ms + gap_ms;
        }
        is_first
    }
}
