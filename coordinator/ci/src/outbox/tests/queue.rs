//! Tests the order and the retry schedule of deliveries, in simulated time.

use std::ops::Range;
use std::sync::Arc;

use runyard_state::entity::{OutboxItem, OutboxKey, OutboxMessage};
use runyard_types::{Digest, ProjectName, TimestampMs};

use crate::outbox::queue::{Delivery, DeliveryOutcome, DeliveryQueue};
use crate::repositories::problem::Problem;

const HOUR_MS: u64 = 3_600_000;

fn item(key: OutboxKey, revision: u64) -> (OutboxKey, Arc<OutboxItem>) {
    let message = OutboxMessage::Comment(Vec::new());
    (key, Arc::new(OutboxItem { revision, at: TimestampMs(0), message }))
}

fn comment(pull_request: u64, revision: u64) -> (OutboxKey, Arc<OutboxItem>) {
    let repository = (ProjectName::default_project(), "ml".parse().expect("a name"));
    item(OutboxKey::Comment { repository, pull_request }, revision)
}

/// Returns a queue with the revisions 1 to `count`, whose keys sort in the opposite order.
fn queue_of(count: u64) -> DeliveryQueue {
    let mut queue = DeliveryQueue::default();
    queue.set_items((1..=count).map(|revision| comment(count - revision, revision)).collect(), 0);
    queue
}

fn sent() -> DeliveryOutcome {
    DeliveryOutcome::Sent(Digest::of(b"value"))
}

fn failed(retry_after_ms: Option<u64>) -> DeliveryOutcome {
    DeliveryOutcome::Failed { problem: Problem::new("down", "wait"), retry_after_ms }
}

/// Delivers during `times_ms`, and returns the second and the revision of each try.
fn simulate(
    queue: &mut DeliveryQueue,
    times_ms: Range<u64>,
    answer: impl Fn(&Delivery) -> DeliveryOutcome,
) -> Vec<(u64, u64)> {
    let mut tries = Vec::new();
    for now_ms in times_ms.step_by(1_000) {
        while let Some(delivery) = queue.next(now_ms) {
            tries.push((now_ms / 1_000, delivery.item.revision));
            queue.record(&delivery, &answer(&delivery), now_ms);
        }
    }
    tries
}

#[test]
fn oldest_revision_goes_first_and_a_short_failure_keeps_the_order() {
    let mut queue = queue_of(3);
    assert_eq!(simulate(&mut queue, 0..2_000, |_| failed(None)), [(0, 1), (1, 1)]);
    assert_eq!(simulate(&mut queue, 2_000..9_000, |_| sent()), [(3, 1), (3, 2), (3, 3)]);
    assert_eq!(queue.finished().count(), 3);
}

#[test]
fn backoff_doubles_up_to_a_minute() {
    let tries = simulate(&mut queue_of(1), 0..200_000, |_| failed(None));
    let seconds: Vec<u64> = tries.into_iter().map(|(second, _)| second).collect();
    assert_eq!(seconds, [0, 1, 3, 7, 15, 31, 63, 123, 183]);
}

#[test]
fn an_hour_of_outage_costs_few_requests_and_loses_nothing() {
    for count in [1, 5, 200] {
        let mut queue = queue_of(count);
        let tries = simulate(&mut queue, 0..HOUR_MS, |_| failed(None));
        assert!((60..=400).contains(&tries.len()), "{} tries for {count} items", tries.len());
        assert_eq!((queue.expire(HOUR_MS), queue.finished().count()), (0, 0));
        let tries = simulate(&mut queue, HOUR_MS..HOUR_MS + 61_000, |_| sent());
        assert_eq!((tries.len() as u64, queue.finished().count() as u64), (count, count));
    }
}

#[test]
fn item_that_always_fails_delays_the_others_by_seconds() {
    let answer = |one: &Delivery| if one.item.revision == 1 { failed(None) } else { sent() };
    let mut queue = queue_of(2);
    assert!(simulate(&mut queue, 0..HOUR_MS, answer).contains(&(4, 2)));
    queue.set_items(vec![comment(1, 1), comment(9, 3)], HOUR_MS);
    assert_eq!(simulate(&mut queue, HOUR_MS..HOUR_MS + 1_000, answer), [(3_600, 3)]);
}

#[test]
fn poll_request_ends_a_backoff_and_only_a_new_configuration_ends_a_rate_limit() {
    let mut queue = queue_of(1);
    simulate(&mut queue, 0..100_000, |_| failed(None));
    queue.retry_now();
    assert_eq!(simulate(&mut queue, 100_000..101_000, |_| failed(Some(900_000))), [(100, 1)]);
    queue.retry_now();
    assert!(queue.next(999_999).is_none() && queue.next(1_000_000).is_some());
    queue.reset();
    assert!(queue.next(101_000).is_some());
}

#[test]
fn revision_queued_during_a_delivery_follows_after_a_pause() {
    let mut queue = queue_of(1);
    let first = queue.next(0).expect("it is due");
    queue.set_items(vec![comment(0, 2)], 0);
    queue.record(&first, &sent(), 0);
    assert_eq!(queue.finished().count(), 0);
    assert!(queue.next(2_999).is_none());
    let second = queue.next(3_000).expect("it is due");
    assert_eq!((second.item.revision, second.last_sent), (2, Some(Digest::of(b"value"))));
    queue.record(&second, &failed(None), 3_000);
    assert_eq!(queue.next(4_000).expect("it is due").last_sent, None, "it may have arrived");
}

#[test]
fn refused_item_is_dropped_at_once() {
    let mut queue = queue_of(2);
    let refused = |_: &Delivery| DeliveryOutcome::Refused(Problem::new("invalid", "none"));
    assert_eq!(simulate(&mut queue, 0..9_000, refused), [(0, 1), (0, 2)]);
    assert_eq!(queue.finished().count(), 2);
}

#[test]
fn notifications_expire_after_a_day_and_comments_after_a_week() {
    let project = ProjectName::default_project();
    let notification = item(OutboxKey::Notification { project, event: (1, 0), target: 0 }, 2);
    let mut queue = DeliveryQueue::default();
    queue.set_items(vec![comment(1, 1), notification], 0);
    assert_eq!([24, 25, 168, 169].map(|hours| queue.expire(hours * HOUR_MS)), [0, 1, 0, 1]);
}

#[test]
fn recheck_leaves_the_items_alone_but_its_rate_limit_holds() {
    let mut queue = queue_of(1);
    let delivery = queue.next(0).expect("it is due");
    let recheck = Delivery { rechecked_pull: Some(1), ..delivery.clone() };
    queue.record(&recheck, &sent(), 0);
    queue.record(&recheck, &failed(None), 0);
    assert!(queue.is_waiting(&delivery.key) && queue.next(0).is_some());
    queue.record(&recheck, &failed(Some(5_000)), 0);
    assert!(queue.is_paused(4_999) && !queue.is_paused(5_000));
}
