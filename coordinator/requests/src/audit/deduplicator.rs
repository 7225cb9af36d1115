//! Deduplicates audit records. A repeated record is written once, and again later with a count.
//!
//! A client that keeps sending a forbidden request, or the same change, must not fill the disk or
//! bury other records.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use runyard_types::states::AuditResult;

use super::AuditRecord;

/// How long duplicates of a written record are only counted.
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of distinct records from unauthenticated clients per `WINDOW`; further ones share
/// one count. Anyone can cause these records without a token.
const UNAUTHENTICATED_MAX: usize = 32;
/// Maximum number of distinct unsuccessful requests from users and nodes per `WINDOW`; further ones
/// are counted per caller. Unauthenticated clients do not use up this budget.
const AUTHENTICATED_FAILURES_MAX: usize = 256;
/// Maximum number of changes recorded individually per user, RPC and day; further ones are only
/// counted.
const DAILY_CHANGES_MAX: u32 = 5_000;
const DAY: Duration = Duration::from_secs(86_400);

/// The fields by which records count as duplicates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
struct DedupKey {
    user: String,
    address: String,
    /// The name of the RPC or route.
    call: String,
    project: String,
    result: String,
    /// Set only if the request was, or may have been, executed: each subject is then a separate
    /// change.
    subject: String,
    /// The token and the message; set only if the request succeeded.
    token_and_message: (String, String),
}

impl DedupKey {
    fn for_record(record: &AuditRecord) -> Self {
        let AuditRecord { user, address, call, project, result, .. } = record.clone();
        let mut key = Self { user, address, call, project, result, ..Self::default() };
        let has_client_disconnected = key.result == AuditResult::Left;
        if key.is_change() || has_client_disconnected {
            key.subject.clone_from(&record.subject);
        }
        if key.is_change() {
            key.token_and_message = (record.token.clone(), record.message.clone());
        }
        key
    }

    fn is_change(&self) -> bool {
        self.result == AuditResult::Ok
    }

    fn is_unauthenticated(&self) -> bool {
        self.user.is_empty()
    }

    /// Returns the coarser key that is used once the limit on distinct records is reached.
    fn coarser_key(self) -> Self {
        let is_change = self.is_change();
        let Self { user, call, result, .. } = self;
        let user_only = Self { user, ..Self::default() };
        if is_change { Self { call, result, ..user_only } } else { user_only }
    }
}

#[derive(Debug)]
struct DedupEntry {
    written_at: Instant,
    last_record: AuditRecord,
    /// Number of duplicates suppressed so far.
    duplicates: u32,
}

/// Tracks recently written records and counts their duplicates.
#[derive(Debug, Default)]
pub(super) struct AuditDeduplicator {
    entries: BTreeMap<DedupKey, DedupEntry>,
    /// The keys of `entries`, oldest first.
    order: VecDeque<DedupKey>,
    /// Number of entries for unsuccessful requests: from known callers (index 0) and from
    /// unauthenticated clients (index 1).
    failure_counts: [usize; 2],
    /// Number of distinct changes per user and RPC since `day_started_at`.
    changes: BTreeMap<(String, String), u32>,
    day_started_at: Option<Instant>,
}

impl AuditDeduplicator {
    /// Returns `record` if it should be written now, or `None` if it was counted as a duplicate.
    pub(super) fn filter_duplicate(
        &mut self,
        record: AuditRecord,
        now: Instant,
    ) -> Option<AuditRecord> {
        let mut key = DedupKey::for_record(&record);
        if !self.entries.contains_key(&key) && !self.try_count_distinct(&key, now) {
            key = key.coarser_key();
        }
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.duplicates = entry.duplicates.saturating_add(1);
            entry.last_record = record;
            return None;
        }

        if !key.is_change() {
            self.failure_counts[usize::from(key.is_unauthenticated())] += 1;
        }
        self.order.push_back(key.clone());
        self.entries.insert(
            key,
            DedupEntry { written_at: now, last_record: record.clone(), duplicates: 0 },
        );
        Some(record)
    }

    /// Returns whether `key` is within the limits on distinct records. A change is counted against
    /// the daily limit.
    fn try_count_distinct(&mut self, key: &DedupKey, now: Instant) -> bool {
        if !key.is_change() {
            let limit = if key.is_unauthenticated() {
                UNAUTHENTICATED_MAX
            } else {
                AUTHENTICATED_FAILURES_MAX
            };
            return self.failure_counts[usize::from(key.is_unauthenticated())] < limit;
        }

        if self
            .day_started_at
            .is_none_or(|day_started_at| now.duration_since(day_started_at) >= DAY)
        {
            self.day_started_at = Some(now);
            self.changes = BTreeMap::new();
        }
        let changes = self.changes.entry((key.user.clone(), key.call.clone())).or_default();
        *changes = changes.saturating_add(1);
        *changes <= DAILY_CHANGES_MAX
    }

    /// Returns when the oldest entry expires, at which point its count may need writing.
    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.order.front().and_then(|key| Some(self.entries.get(key)?.written_at + WINDOW))
    }

    /// Removes expired entries and returns summary records for those that had duplicates.
    pub(super) fn drain_expired(&mut self, now: Instant) -> Vec<AuditRecord> {
        let mut summaries = Vec::new();
        while self.next_expiry().is_some_and(|due| due <= now) {
            summaries.extend(self.pop_oldest());
        }
        summaries
    }

    /// Removes all entries and returns summary records for those that had duplicates.
    pub(super) fn drain_all(&mut self) -> Vec<AuditRecord> {
        let mut summaries = Vec::new();
        while !self.order.is_empty() {
            summaries.extend(self.pop_oldest());
        }
        summaries
    }

    /// Removes the oldest entry and returns its summary record, if it had duplicates.
    fn pop_oldest(&mut self) -> Option<AuditRecord> {
        let key = self.order.pop_front()?;
        if !key.is_change() {
            self.failure_counts[usize::from(key.is_unauthenticated())] -= 1;
        }
        summary_record(self.entries.remove(&key)?)
    }
}

fn summary_record(entry: DedupEntry) -> Option<AuditRecord> {
    (entry.duplicates > 0).then_some(AuditRecord { times: entry.duplicates, ..entry.last_record })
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
                let flood_record = record("", &format!("10.0.{}.1", n % 1_000), result);
                lines.extend(repeats.filter_duplicate(flood_record, begun));
            }
            assert!(lines.len() <= UNAUTHENTICATED_MAX + 1, "{}", lines.len());
            assert_eq!(repeats.drain_expired(begun), []);
            assert_eq!(repeats.next_expiry(), Some(begun + WINDOW));
            lines.extend(repeats.drain_expired(begun + WINDOW));
            assert_eq!(lines.iter().map(|line| line.times).sum::<u32>(), 100_000);
            assert_eq!(repeats.next_expiry(), None);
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
        let mut lines: Vec<AuditRecord> = (0..100_000)
            .filter_map(|_| repeats.filter_duplicate(change("ci", "Submit", 0), now))
            .collect();
        lines.extend(repeats.drain_expired(now + WINDOW));
        assert_eq!(lines.iter().map(|line| line.times).collect::<Vec<_>>(), [1, 99_999]);
        // An endless series of distinct changes is limited too.
        let noted =
            (0..100_000).filter_map(|n| repeats.filter_duplicate(change("ci", "Cancel", n), now));
        assert_eq!(noted.count(), DAILY_CHANGES_MAX as usize + 1);
        for change in [change("ci", "SetUser", 1), change("ada", "Cancel", 1)] {
            assert_eq!(repeats.filter_duplicate(change.clone(), now), Some(change));
        }
        let refusal = record("ci", "10.1.0.1", "refused");
        assert_eq!(repeats.filter_duplicate(refusal.clone(), now), Some(refusal));
        // The limit resets the next day.
        let next = now + DAY;
        repeats.drain_expired(next);
        let noted =
            (0..100).filter_map(|n| repeats.filter_duplicate(change("ci", "Cancel", n), next));
        assert_eq!(noted.count(), 100);
    }

    #[test]
    fn audit_flood_does_not_hide_authenticated_users() {
        let (mut repeats, now) = (AuditDeduplicator::default(), Instant::now());
        for n in 0..1_000 {
            repeats.filter_duplicate(record("", &format!("10.0.{n}.1"), "refused"), now);
        }
        let for_record = |project: &str| AuditRecord {
            project: project.to_owned(),
            ..record("bob", "10.1.0.1", "refused")
        };
        for project in ["vision", "speech"] {
            assert_eq!(
                repeats.filter_duplicate(for_record(project), now),
                Some(for_record(project))
            );
            assert_eq!(repeats.filter_duplicate(for_record(project), now), None);
        }
        // One user's flood does not hide another user either.
        for n in 0..1_000 {
            repeats.filter_duplicate(for_record(&format!("p-{n}")), now);
        }
        let eve = record("eve", "10.1.0.1", "refused");
        assert_eq!(repeats.filter_duplicate(eve.clone(), now), Some(eve));
        // Requests that may have been executed are distinguished by subject.
        let mut repeats = AuditDeduplicator::default();
        for subject in ["ada", "eve"] {
            let maybe_executed =
                AuditRecord { subject: subject.into(), ..record("bob", "10.1.0.1", "left") };
            assert_eq!(repeats.filter_duplicate(maybe_executed.clone(), now), Some(maybe_executed));
        }
    }
}
