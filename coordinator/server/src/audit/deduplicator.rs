//! Deduplicates audit records. A repeated record is written once, and again later with a count.
//!
//! A client that keeps sending a forbidden request, or the same change, must not fill the disk or
//! bury other records.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::AuditRecord;

/// How long duplicates of a written record are only counted.
const PAUSE: Duration = Duration::from_secs(60);
/// Maximum number of distinct records from unauthenticated clients per `PAUSE`; further ones share
/// one count. Anyone can cause these records without a token.
const STRANGERS_MAX: usize = 32;
/// Maximum number of distinct unsuccessful requests from users and nodes per `PAUSE`; further ones
/// are counted per caller. Unauthenticated clients do not use up this budget.
const KNOWN_MAX: usize = 256;
/// Maximum number of changes recorded individually per user, RPC and day; further ones are only
/// counted.
const CHANGES_MAX: u32 = 5_000;
const DAY: Duration = Duration::from_secs(86_400);

/// The fields by which records count as duplicates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
struct DedupKey {
    user: String,
    address: String,
    call: String,
    project: String,
    result: String,
    /// Set only if the request was, or may have been, executed: each subject is then a separate
    /// change.
    subject: String,
    /// The token and the message; set only if the request succeeded.
    said: (String, String),
}

impl DedupKey {
    fn of(record: &AuditRecord) -> Self {
        let AuditRecord { user, address, call, project, result, .. } = record.clone();
        let mut key = Self { user, address, call, project, result, ..Self::default() };
        if key.is_change() || key.result == "left" {
            key.subject.clone_from(&record.subject);
        }
        if key.is_change() {
            key.said = (record.token.clone(), record.message.clone());
        }
        key
    }

    fn is_change(&self) -> bool {
        self.result == "ok"
    }

    fn is_unauthenticated(&self) -> bool {
        self.user.is_empty()
    }

    /// Returns the coarser key that is used once the limit on distinct records is reached.
    fn coarser_key(self) -> Self {
        let is_change = self.is_change();
        let Self { user, call, result, .. } = self;
        let short = Self { user, ..Self::default() };
        if is_change { Self { call, result, ..short } } else { short }
    }
}

#[derive(Debug)]
struct DedupEntry {
    since: Instant,
    last: AuditRecord,
    /// Number of duplicates suppressed so far.
    times: u32,
}

/// Tracks recently written records and counts their duplicates.
#[derive(Debug, Default)]
pub(super) struct AuditDeduplicator {
    known: BTreeMap<DedupKey, DedupEntry>,
    /// The keys of `known`, oldest first.
    order: VecDeque<DedupKey>,
    /// Number of entries for unsuccessful requests: from known callers (index 0) and from
    /// unauthenticated clients (index 1).
    refusals: [usize; 2],
    /// Number of distinct changes per user and RPC since `day`.
    changes: BTreeMap<(String, String), u32>,
    day: Option<Instant>,
}

impl AuditDeduplicator {
    /// Returns `record` if it should be written now, or `None` if it was counted as a duplicate.
    pub(super) fn take(&mut self, record: AuditRecord, now: Instant) -> Option<AuditRecord> {
        let mut key = DedupKey::of(&record);
        if !self.known.contains_key(&key) && !self.has_room(&key, now) {
            key = key.coarser_key();
        }
        if let Some(known) = self.known.get_mut(&key) {
            known.times = known.times.saturating_add(1);
            known.last = record;
            return None;
        }
        if !key.is_change() {
            self.refusals[usize::from(key.is_unauthenticated())] += 1;
        }
        self.order.push_back(key.clone());
        self.known.insert(key, DedupEntry { since: now, last: record.clone(), times: 0 });
        Some(record)
    }

    /// Returns whether `key` is within the limits on distinct records. A change is counted against
    /// the daily limit.
    fn has_room(&mut self, key: &DedupKey, now: Instant) -> bool {
        if !key.is_change() {
            let most = if key.is_unauthenticated() { STRANGERS_MAX } else { KNOWN_MAX };
            return self.refusals[usize::from(key.is_unauthenticated())] < most;
        }
        if self.day.is_none_or(|day| now.duration_since(day) >= DAY) {
            (self.day, self.changes) = (Some(now), BTreeMap::new());
        }
        let changes = self.changes.entry((key.user.clone(), key.call.clone())).or_default();
        *changes = changes.saturating_add(1);
        *changes <= CHANGES_MAX
    }

    /// Returns when the oldest entry expires, at which point its count may need writing.
    pub(super) fn due(&self) -> Option<Instant> {
        self.order.front().and_then(|key| Some(self.known.get(key)?.since + PAUSE))
    }

    /// Removes expired entries and returns summary records for those that had duplicates.
    pub(super) fn over(&mut self, now: Instant) -> Vec<AuditRecord> {
        let mut over = Vec::new();
        while self.due().is_some_and(|due| due <= now) {
            over.extend(self.first());
        }
        over
    }

    /// Removes all entries and returns summary records for those that had duplicates.
    pub(super) fn all(&mut self) -> Vec<AuditRecord> {
        let mut all = Vec::new();
        while !self.order.is_empty() {
            all.extend(self.first());
        }
        all
    }

    /// Removes the oldest entry and returns its summary record, if it had duplicates.
    fn first(&mut self) -> Option<AuditRecord> {
        let key = self.order.pop_front()?;
        if !key.is_change() {
            self.refusals[usize::from(key.is_unauthenticated())] -= 1;
        }
        counted(self.known.remove(&key)?)
    }
}

fn counted(known: DedupEntry) -> Option<AuditRecord> {
    (known.times > 0).then_some(AuditRecord { times: known.times, ..known.last })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(user: &str, address: &str, result: &str) -> AuditRecord {
        let (user, address, result) = (user.to_owned(), address.to_owned(), result.to_owned());
        AuditRecord { user, address, result, times: 1, ..AuditRecord::default() }
    }

    #[test]
    fn audit_flood_collapses_to_few_records_with_full_count() {
        for result in ["refused", "failed"] {
            let (mut repeats, begun) = (AuditDeduplicator::default(), Instant::now());
            let mut lines = Vec::new();
            for n in 0..100_000_u32 {
                let one = record("", &format!("10.0.{}.1", n % 1_000), result);
                lines.extend(repeats.take(one, begun));
            }
            assert!(lines.len() <= STRANGERS_MAX + 1, "{}", lines.len());
            assert_eq!(repeats.over(begun), []);
            assert_eq!(repeats.due(), Some(begun + PAUSE));
            lines.extend(repeats.over(begun + PAUSE));
            assert_eq!(lines.iter().map(|line| line.times).sum::<u32>(), 100_000);
            assert_eq!(repeats.due(), None);
        }
    }

    #[test]
    fn repeated_changes_are_deduplicated_without_hiding_other_audit_records() {
        let (mut repeats, now) = (AuditDeduplicator::default(), Instant::now());
        let change = |user: &str, call: &str, subject: u32| AuditRecord {
            call: call.into(),
            subject: subject.to_string(),
            ..record(user, "10.1.0.1", "ok")
        };
        let mut lines: Vec<AuditRecord> =
            (0..100_000).filter_map(|_| repeats.take(change("ci", "Submit", 0), now)).collect();
        lines.extend(repeats.over(now + PAUSE));
        assert_eq!(lines.iter().map(|line| line.times).collect::<Vec<_>>(), [1, 99_999]);
        // An endless series of distinct changes is limited too.
        let noted = (0..100_000).filter_map(|n| repeats.take(change("ci", "Cancel", n), now));
        assert_eq!(noted.count(), CHANGES_MAX as usize + 1);
        for change in [change("ci", "SetUser", 1), change("ada", "Cancel", 1)] {
            assert_eq!(repeats.take(change.clone(), now), Some(change));
        }
        let refusal = record("ci", "10.1.0.1", "refused");
        assert_eq!(repeats.take(refusal.clone(), now), Some(refusal));
        // The limit resets the next day.
        let next = now + DAY;
        repeats.over(next);
        let noted = (0..100).filter_map(|n| repeats.take(change("ci", "Cancel", n), next));
        assert_eq!(noted.count(), 100);
    }

    #[test]
    fn audit_flood_does_not_hide_authenticated_users() {
        let (mut repeats, now) = (AuditDeduplicator::default(), Instant::now());
        for n in 0..1_000 {
            repeats.take(record("", &format!("10.0.{n}.1"), "refused"), now);
        }
        let of = |project: &str| AuditRecord {
            project: project.to_owned(),
            ..record("bob", "10.1.0.1", "refused")
        };
        for project in ["vision", "speech"] {
            assert_eq!(repeats.take(of(project), now), Some(of(project)));
            assert_eq!(repeats.take(of(project), now), None);
        }
        // One user's flood does not hide another user either.
        for n in 0..1_000 {
            repeats.take(of(&format!("p-{n}")), now);
        }
        let eve = record("eve", "10.1.0.1", "refused");
        assert_eq!(repeats.take(eve.clone(), now), Some(eve));
        // Requests that may have been executed are distinguished by subject.
        let mut repeats = AuditDeduplicator::default();
        for subject in ["ada", "eve"] {
            let left = AuditRecord { subject: subject.into(), ..record("bob", "10.1.0.1", "left") };
            assert_eq!(repeats.take(left.clone(), now), Some(left));
        }
    }
}
