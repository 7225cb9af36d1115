//! The watch's history of a revision's replicas: their warm-up, incidents and crashes.
//!
//! An *incident* begins when a replica leaves a request unanswered, and ends when it answers a later
//! one. It is a single event, however many requests it takes down.
//!
//! A *crash* is a broken connection after which the replica is unreachable. An exception in the
//! middle of a response breaks only its own connection.

use runyard_types::TaskKey;

use super::observation::{EndedRequest, RequestEnd};
use crate::outcome::RequestEnding;
use crate::route::{Replica, RouteRevision};

/// The time within which the connections of a dead process break. Its siblings may still answer.
const CRASH_MS: f64 = 250.0;
/// If a replica accepts a request this long after an event and fails again, that is a new event.
const REPEAT_MS: f64 = 1_000.0;
/// The time within which requests find the replicas of a lost node unreachable.
const NODE_LOSS_MS: f64 = 30_000.0;
/// The time after a broken connection within which a probe can confirm a crash.
const CONFIRMATION_MS: f64 = 10_000.0;
/// This many crashes of one replica within [`CRASH_LOOP_MINUTES`] are an alarm.
const CRASH_LOOP_COUNT: usize = 3;
const CRASH_LOOP_MINUTES: f64 = 30.0;

/// How a request's ending relates to earlier endings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recurrence {
    NewEvent,
    /// Part of an incident, but the replica accepts connections, so its model may be at fault.
    Continued,
    /// Part of a crash or of the loss of a node.
    Collateral,
}

#[derive(Debug, Default)]
pub(super) struct ReplicaHistory {
    replicas: Vec<ReplicaRecord>,
    warm_up_ms: f64,
    /// When the last warm-up that has begun ends.
    all_warm_at_ms: f64,
    /// The replica and the time of the last event.
    last_event: Option<(TaskKey, f64)>,
    /// The attempts that have recently crashed, and when.
    crashes: Vec<(Replica, f64)>,
}

#[derive(Debug)]
struct ReplicaRecord {
    spec: Replica,
    first_request_ms: Option<f64>,
    incident: Option<Incident>,
    /// When a request's connection last failed.
    disconnected_ms: Option<f64>,
}

#[derive(Debug)]
struct Incident {
    /// When it last counted as an event.
    counted_ms: f64,
    has_ended: bool,
}

impl ReplicaHistory {
    pub(super) fn update(&mut self, spec: &RouteRevision) {
        self.warm_up_ms = spec.watch_warm_up_ms as f64;
        self.replicas.retain(|record| spec.replicas.contains(&record.spec));
        for replica in &spec.replicas {
            if !self.replicas.iter().any(|record| record.spec == *replica) {
                self.replicas.push(ReplicaRecord {
                    spec: replica.clone(),
                    first_request_ms: None,
                    incident: None,
                    disconnected_ms: None,
                });
            }
        }
    }

    /// Records that a replica gets a request. Returns whether it is warming up.
    pub(super) fn begin_request(&mut self, replica: &Replica, now_ms: f64) -> bool {
        let record = self.replicas.iter_mut().find(|record| record.spec == *replica);
        let Some(record) = record.filter(|_| self.warm_up_ms > 0.0) else { return false };

        let warm_at_ms = *record.first_request_ms.get_or_insert(now_ms) + self.warm_up_ms;
        self.all_warm_at_ms = self.all_warm_at_ms.max(warm_at_ms);
        now_ms < warm_at_ms
    }

    pub(super) fn is_any_warming_up(&self, now_ms: f64) -> bool {
        now_ms < self.all_warm_at_ms
    }

    /// Records the end of a request, and returns how it relates to the replica's incident.
    pub(super) fn end_request(
        &mut self,
        request: &EndedRequest,
        end: RequestEnd<'_>,
    ) -> Recurrence {
        use RequestEnding::{Abandoned, Disconnected, TimedOut};
        if request.status.is_some() {
            self.record_answer(request, end.replica);
        }
        if !matches!(request.ending, Disconnected | TimedOut | Abandoned) {
            return Recurrence::NewEvent;
        }

        // A replica that has left the route was stopped or lost, which is no fault of its model.
        let record = self.replicas.iter_mut().find(|record| record.spec == *end.replica);
        let Some(record) = record else { return Recurrence::Collateral };
        let is_new_incident = record.record_failure(request, end.is_replica_reachable);
        if request.ending == Disconnected {
            record.disconnected_ms = Some(request.ended_ms);
            if !end.is_replica_reachable {
                self.record_crash(end.replica, request.ended_ms);
            }
        }

        // Replicas that fail together, as on one node, are one event too.
        let window_ms = if end.is_replica_reachable { REPEAT_MS } else { NODE_LOSS_MS };
        let follows_sibling = self.last_event.as_ref().is_some_and(|(task, at_ms)| {
            *task != end.replica.task && request.ended_ms < at_ms + window_ms
        });
        if is_new_incident && !follows_sibling {
            self.last_event = Some((end.replica.task.clone(), request.ended_ms));
            return Recurrence::NewEvent;
        }

        let was_in_crash = request.ending == Disconnected
            && self.last_event.as_ref().is_some_and(|(_, at_ms)| request.started_ms <= *at_ms);
        if was_in_crash || !end.is_replica_reachable {
            Recurrence::Collateral
        } else {
            Recurrence::Continued
        }
    }

    /// Records that a probe could not reach a replica.
    pub(super) fn record_unreachable(&mut self, replica: &Replica, now_ms: f64) {
        let record = self.replicas.iter().find(|record| record.spec == *replica);
        let disconnected_ms = record.and_then(|record| record.disconnected_ms);
        if disconnected_ms.is_some_and(|at_ms| now_ms < at_ms + CONFIRMATION_MS) {
            self.record_crash(replica, now_ms);
        }
    }

    /// Returns an alarm's reason if the replica has crashed again and again.
    pub(super) fn crash_loop(&self, replica: &Replica, revision: u32) -> Option<String> {
        let count = self.crashes.iter().filter(|(crashed, _)| crashed.task == replica.task).count();
        (count >= CRASH_LOOP_COUNT).then(|| {
            format!(
                "a replica of revision {revision} crashed {count} times within \
                 {CRASH_LOOP_MINUTES} minutes ({})",
                replica.task
            )
        })
    }

    pub(super) fn forget_crashes(&mut self) {
        self.crashes.clear();
    }

    pub(super) fn record_answer(&mut self, request: &EndedRequest, replica: &Replica) {
        for record in &mut self.replicas {
            if let Some(incident) = &mut record.incident
                && !incident.has_ended
                && record.spec == *replica
            {
                incident.has_ended = request.started_ms > incident.counted_ms;
            }
        }
    }

    /// Counts an attempt once, so that only a replica that is restarted can count again.
    fn record_crash(&mut self, replica: &Replica, now_ms: f64) {
        self.crashes.retain(|(_, at_ms)| now_ms - at_ms < CRASH_LOOP_MINUTES * 60_000.0);
        if !self.crashes.iter().any(|(crashed, _)| crashed == replica) {
            self.crashes.push((replica.clone(), now_ms));
        }
    }
}

impl ReplicaRecord {
    /// Returns whether the failure counts as an event of its own.
    fn record_failure(&mut self, request: &EndedRequest, is_reachable: bool) -> bool {
        let is_new = self.incident.as_ref().is_none_or(|&Incident { counted_ms, has_ended }| {
            if has_ended {
                request.started_ms > counted_ms || request.ended_ms > counted_ms + CRASH_MS
            } else {
                is_reachable && request.started_ms > counted_ms + REPEAT_MS
            }
        });
        if is_new {
            self.incident = Some(Incident { counted_ms: request.ended_ms, has_ended: false });
        }
        is_new
    }
}
