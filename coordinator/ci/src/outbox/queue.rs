//! Decides which item of one destination is sent next, and when.
//!
//! Items go oldest first. One that keeps failing is set aside, so that the others get their turn.
//! The more items are set aside, the likelier an outage, and the longer the whole queue pauses.
//! Times are milliseconds on the caller's monotonic clock.
//!
//! An item's *revision* increases across the outbox, and is renewed when the item is queued again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use runyard_state::entity::{OutboxItem, OutboxKey};
use runyard_transport::retry::Backoff;
use runyard_types::Digest;

use crate::repositories::problem::Problem;

const BACKOFF_MS_MIN: u64 = 1_000;
const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(BACKOFF_MS_MIN), Duration::from_secs(60));
/// Number of failures after which an item is set aside.
const FAILURES_IN_ORDER_MAX: u32 = 3;
/// Minimum time between two edits of one comment.
const COMMENT_INTERVAL_MS: u64 = 3_000;
/// Delay before an item that was not ready is rendered again.
const NOT_READY_MS: u64 = 400;
/// Number of statuses and comments whose last value is remembered.
const SENT_MAX: usize = 500;
const DAY_MS: u64 = 24 * 3_600_000;

/// The undelivered items of one repository or webhook.
#[derive(Debug, Default)]
pub(super) struct DeliveryQueue {
    entries: BTreeMap<OutboxKey, QueueEntry>,
    sent: BTreeMap<OutboxKey, SentValue>,
    paused_until_ms: u64,
    rate_limited_until_ms: u64,
}

#[derive(Debug)]
struct QueueEntry {
    item: Arc<OutboxItem>,
    /// When the queue got this revision.
    since_ms: u64,
    /// Whether this revision was delivered or given up, and only has to be cleared.
    is_finished: bool,
    failures: u32,
    not_before_ms: u64,
    /// When the item was last set aside. `None` again once any item has been delivered.
    set_aside_ms: Option<u64>,
}

#[derive(Debug)]
struct SentValue {
    digest: Digest,
    at_ms: u64,
}

/// An item whose turn it is.
#[derive(Debug, Clone)]
pub(super) struct Delivery {
    pub(super) key: OutboxKey,
    pub(super) item: Arc<OutboxItem>,
    /// The digest of the value that the destination is known to have.
    pub(super) last_sent: Option<Digest>,
    /// How long this revision has been in the queue.
    pub(super) waited_ms: u64,
    /// For a [recheck](super::rechecks), the merge request whose pipeline must have the status.
    pub(super) rechecked_pull: Option<u64>,
}

/// The result of one try to deliver an item.
#[derive(Debug)]
pub(super) enum DeliveryOutcome {
    /// The destination accepted the value with this digest.
    Sent(Digest),
    /// There was nothing new to send.
    Unchanged,
    /// Part of the content is about to become available.
    NotReady,
    Failed {
        problem: Problem,
        retry_after_ms: Option<u64>,
    },
    /// The destination will never accept the item.
    Refused(Problem),
}

impl DeliveryQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn is_paused(&self, now_ms: u64) -> bool {
        now_ms < self.paused_until_ms.max(self.rate_limited_until_ms)
    }

    /// Returns whether an item with this key has yet to be delivered.
    pub(super) fn is_waiting(&self, key: &OutboxKey) -> bool {
        self.entries.get(key).is_some_and(|entry| !entry.is_finished)
    }

    /// Replaces the items. A new revision inherits the backoff of the one before it.
    pub(super) fn set_items(&mut self, items: Vec<(OutboxKey, Arc<OutboxItem>)>, now_ms: u64) {
        let mut previous = std::mem::take(&mut self.entries);
        for (key, item) in items {
            let entry = match previous.remove(&key) {
                Some(entry) if entry.item.revision == item.revision => entry,
                Some(entry) => QueueEntry { item, since_ms: now_ms, is_finished: false, ..entry },
                None => QueueEntry {
                    item,
                    since_ms: now_ms,
                    is_finished: false,
                    failures: 0,
                    not_before_ms: 0,
                    set_aside_ms: None,
                },
            };
            self.entries.insert(key, entry);
        }
    }

    /// Returns the item to send now, if any.
    pub(super) fn next(&self, now_ms: u64) -> Option<Delivery> {
        if self.is_paused(now_ms) {
            return None;
        }

        let was_just_edited = |key: &OutboxKey| {
            matches!(key, OutboxKey::Comment { .. })
                && self.sent.get(key).is_some_and(|sent| now_ms < sent.at_ms + COMMENT_INTERVAL_MS)
        };
        let due = self.entries.iter().filter(|(key, entry)| {
            !entry.is_finished && entry.not_before_ms <= now_ms && !was_just_edited(key)
        });
        // Items that are not set aside (`None`) come first; the lowest revision is the oldest item.
        let (key, entry) =
            due.min_by_key(|(_, entry)| (entry.set_aside_ms, entry.item.revision))?;

        Some(Delivery {
            key: key.clone(),
            item: Arc::clone(&entry.item),
            last_sent: self.sent.get(key).map(|sent| sent.digest),
            waited_ms: now_ms.saturating_sub(entry.since_ms),
            rechecked_pull: None,
        })
    }

    /// Records the result of a delivery. The item may have got a newer revision in the meantime.
    pub(super) fn record(&mut self, delivery: &Delivery, outcome: &DeliveryOutcome, now_ms: u64) {
        match outcome {
            DeliveryOutcome::Failed { retry_after_ms: Some(wait_ms), .. } => {
                self.rate_limited_until_ms = now_ms.saturating_add(BACKOFF_MS_MIN.max(*wait_ms));
            }
            // A recheck is no item, but it may have written a value other than the one remembered.
            DeliveryOutcome::Unchanged if delivery.rechecked_pull.is_some() => {}
            _ if delivery.rechecked_pull.is_some() => _ = self.sent.remove(&delivery.key),
            DeliveryOutcome::Sent(digest) => {
                self.remember(&delivery.key, SentValue { digest: *digest, at_ms: now_ms });
                self.entries.values_mut().for_each(|entry| entry.set_aside_ms = None);
                self.finish(delivery);
            }
            DeliveryOutcome::Unchanged | DeliveryOutcome::Refused(_) => self.finish(delivery),
            DeliveryOutcome::NotReady => {
                if let Some(entry) = self.entries.get_mut(&delivery.key) {
                    entry.not_before_ms = now_ms + NOT_READY_MS;
                }
            }
            DeliveryOutcome::Failed { retry_after_ms: None, .. } => {
                // The request may have taken effect, so the destination's value is unknown.
                self.sent.remove(&delivery.key);
                self.back_off(&delivery.key, now_ms);
            }
        }
    }

    /// Ends every backoff. A rate limit still holds.
    pub(super) fn retry_now(&mut self) {
        self.paused_until_ms = 0;
        self.entries.values_mut().for_each(|entry| entry.not_before_ms = 0);
    }

    /// Forgets all that is known about the destination, whose address or credential has changed.
    pub(super) fn reset(&mut self) {
        let Self { entries, .. } = std::mem::take(self);
        self.entries = entries;
        for entry in self.entries.values_mut() {
            entry.failures = 0;
            entry.not_before_ms = 0;
            entry.set_aside_ms = None;
        }
    }

    /// Gives up the items that are too old at wall-clock time `wall_ms`, and returns their number.
    pub(super) fn expire(&mut self, wall_ms: u64) -> usize {
        let mut expired = 0;
        for (key, entry) in self.entries.iter_mut().filter(|(_, entry)| !entry.is_finished) {
            let is_status_or_comment = key.repository().is_some();
            let days = if is_status_or_comment { 7 } else { 1 };
            if wall_ms.saturating_sub(entry.item.at.0) > days * DAY_MS {
                entry.is_finished = true;
                expired += 1;
            }
        }
        expired
    }

    /// Returns the keys and revisions that can be cleared from the outbox.
    pub(super) fn finished(&self) -> impl Iterator<Item = (OutboxKey, u64)> {
        let finished = self.entries.iter().filter(|(_, entry)| entry.is_finished);
        finished.map(|(key, entry)| (key.clone(), entry.item.revision))
    }

    /// Returns whether an item has failed and will be tried again.
    pub(super) fn is_retrying(&self) -> bool {
        self.entries.values().any(|entry| !entry.is_finished && entry.failures > 0)
    }

    fn finish(&mut self, delivery: &Delivery) {
        if let Some(entry) = self.entries.get_mut(&delivery.key) {
            entry.is_finished = entry.item.revision == delivery.item.revision;
            entry.failures = 0;
            entry.set_aside_ms = None;
        }
    }

    fn back_off(&mut self, key: &OutboxKey, now_ms: u64) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        entry.failures = entry.failures.saturating_add(1);
        entry.not_before_ms = now_ms + backoff_ms(entry.failures);
        let in_order_until_ms = if entry.failures < FAILURES_IN_ORDER_MAX {
            entry.not_before_ms
        } else {
            entry.set_aside_ms = Some(now_ms);
            now_ms
        };

        let set_aside = self.entries.values().filter(|entry| entry.set_aside_ms.is_some()).count();
        let pause_ms = backoff_ms(u32::try_from(set_aside).unwrap_or(u32::MAX));
        self.paused_until_ms = in_order_until_ms.max(now_ms + pause_ms);
    }

    fn remember(&mut self, key: &OutboxKey, value: SentValue) {
        self.sent.insert(key.clone(), value);
        if self.sent.len() > SENT_MAX
            && let Some((oldest, _)) = self.sent.iter().min_by_key(|(_, sent)| sent.at_ms)
        {
            self.sent.remove(&oldest.clone());
        }
    }
}

/// Returns the delay after `failures` failures: 1 s, doubling up to the cap.
fn backoff_ms(failures: u32) -> u64 {
    BACKOFF.delay_without_jitter(failures.saturating_sub(1)).as_millis() as u64
}
