//! What comes again and again is noted once, and then with its count: whoever asks for what he may not have, or for the same
//! change over and over, must not fill the disk, nor bury what else is noted.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::AuditRecord;

/// For how long the same is only counted.
const PAUSE: Duration = Duration::from_secs(60);
/// Calls of strangers that are told apart within that time; further ones are counted together. Their lines are what
/// anybody can make without a token.
const STRANGERS_MAX: usize = 32;
/// The same for users and nodes, whom no stranger displaces; further ones are counted by who it was.
const KNOWN_MAX: usize = 256;
/// Changes of one user by one call that are told apart in a day; further ones are counted.
const CHANGES_MAX: u32 = 5_000;
const DAY: Duration = Duration::from_secs(86_400);

/// Who did what, or did not get it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
struct DedupKey {
    user: String,
    address: String,
    call: String,
    project: String,
    result: String,
    /// Of a call that was carried out, or may have been: each is a change of its own.
    subject: String,
    /// Of one that was: by which token, and what it said besides.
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

    fn is_stranger(&self) -> bool {
        self.user.is_empty()
    }

    /// For what is told apart no more.
    fn in_short(self) -> Self {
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
    /// How often it came and was not noted.
    times: u32,
}

/// What was noted of late.
#[derive(Debug, Default)]
pub(super) struct AuditDeduplicator {
    known: BTreeMap<DedupKey, DedupEntry>,
    /// Its keys, the oldest first.
    order: VecDeque<DedupKey>,
    /// How many of them did not end well, of users and of strangers.
    refusals: [usize; 2],
    /// How many changes of each user, by each call, were told apart since `day` began.
    changes: BTreeMap<(String, String), u32>,
    day: Option<Instant>,
}

impl AuditDeduplicator {
    /// What is to be noted now; nothing of what was noted a moment ago.
    pub(super) fn take(&mut self, record: AuditRecord, now: Instant) -> Option<AuditRecord> {
        let mut key = DedupKey::of(&record);
        if !self.known.contains_key(&key) && !self.has_room(&key, now) {
            key = key.in_short();
        }
        if let Some(known) = self.known.get_mut(&key) {
            known.times = known.times.saturating_add(1);
            known.last = record;
            return None;
        }
        if !key.is_change() {
            self.refusals[usize::from(key.is_stranger())] += 1;
        }
        self.order.push_back(key.clone());
        self.known.insert(key, DedupEntry { since: now, last: record.clone(), times: 0 });
        Some(record)
    }

    /// Whether one more is told apart.
    fn has_room(&mut self, key: &DedupKey, now: Instant) -> bool {
        if !key.is_change() {
            let most = if key.is_stranger() { STRANGERS_MAX } else { KNOWN_MAX };
            return self.refusals[usize::from(key.is_stranger())] < most;
        }
        if self.day.is_none_or(|day| now.duration_since(day) >= DAY) {
            (self.day, self.changes) = (Some(now), BTreeMap::new());
        }
        let changes = self.changes.entry((key.user.clone(), key.call.clone())).or_default();
        *changes = changes.saturating_add(1);
        *changes <= CHANGES_MAX
    }

    /// When something may have to be noted though nothing comes.
    pub(super) fn due(&self) -> Option<Instant> {
        self.order.front().and_then(|key| Some(self.known.get(key)?.since + PAUSE))
    }

    /// What was counted long enough.
    pub(super) fn over(&mut self, now: Instant) -> Vec<AuditRecord> {
        let mut over = Vec::new();
        while self.due().is_some_and(|due| due <= now) {
            over.extend(self.first());
        }
        over
    }

    /// All that was counted.
    pub(super) fn all(&mut self) -> Vec<AuditRecord> {
        let mut all = Vec::new();
        while !self.order.is_empty() {
            all.extend(self.first());
        }
        all
    }

    /// Takes out the oldest.
    fn first(&mut self) -> Option<AuditRecord> {
        let key = self.order.pop_front()?;
        if !key.is_change() {
            self.refusals[usize::from(key.is_stranger())] -= 1;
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
    fn a_flood_is_a_few_lines_that_tell_of_all() {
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
    fn who_makes_the_same_change_again_and_again_buries_nothing_and_others_are_noted_one_by_one() {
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
        // Nor by changes that differ, and there is no end to those.
        let noted = (0..100_000).filter_map(|n| repeats.take(change("ci", "Cancel", n), now));
        assert_eq!(noted.count(), CHANGES_MAX as usize + 1);
        for change in [change("ci", "SetUser", 1), change("ada", "Cancel", 1)] {
            assert_eq!(repeats.take(change.clone(), now), Some(change));
        }
        let refusal = record("ci", "10.1.0.1", "refused");
        assert_eq!(repeats.take(refusal.clone(), now), Some(refusal));
        // The next day they are told apart again.
        let next = now + DAY;
        repeats.over(next);
        let noted = (0..100).filter_map(|n| repeats.take(change("ci", "Cancel", n), next));
        assert_eq!(noted.count(), 100);
    }

    #[test]
    fn no_flood_hides_who_is_known() {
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
        // Nor does one user hide another.
        for n in 0..1_000 {
            repeats.take(of(&format!("p-{n}")), now);
        }
        let eve = record("eve", "10.1.0.1", "refused");
        assert_eq!(repeats.take(eve.clone(), now), Some(eve));
        // What may have been done is told apart by what it was done to.
        let mut repeats = AuditDeduplicator::default();
        for subject in ["ada", "eve"] {
            let left = AuditRecord { subject: subject.into(), ..record("bob", "10.1.0.1", "left") };
            assert_eq!(repeats.take(left.clone(), now), Some(left));
        }
    }
}
