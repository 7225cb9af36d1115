//! Counts events since this coordinator started, for `/metrics`.
//!
//! All coordinators see the same events, but each counts from its own start.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use runyard_leader::cache_use;
use runyard_replication::ReplicatedState;
use runyard_state::{EventKind, EventNumber, State};
use runyard_telemetry::{Histogram, PrometheusEncoder};
use runyard_types::states::AttemptOutcome;
use runyard_types::{AttemptKey, Cause, Outcome, Parent, TaskKey, TimestampMs};
use tokio_util::sync::CancellationToken;

use super::collection::CollectionMetrics;
use super::traffic::TrafficMeter;
use crate::latency::LatencyMetrics;

/// Minimum interval between counts. Events stay in the state for much longer than this.
const COUNT_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);

/// Outcome label for an attempt that was requeued: preempted, evicted, or released before its turn.
/// The state records these as errors although nothing went wrong.
const GIVEN_BACK: &str = "given_back";

/// Maximum number of per-stage duration series. Users choose the names, so further stages are
/// reported with empty labels.
const STAGES_MAX: usize = 100;

/// Monotonic counters derived from events.
#[derive(Debug, Default)]
pub struct EventCounters {
    counts: Mutex<EventCounts>,
    pub latency: Arc<LatencyMetrics>,
    /// The garbage collections of the blob store.
    pub collections: CollectionMetrics,
    /// The requests to deployments.
    pub traffic: Arc<TrafficMeter>,
}

#[derive(Debug, Default)]
struct EventCounts {
    /// The last event counted.
    last_counted: EventNumber,
    /// Finished runs by final state.
    runs: BTreeMap<String, u64>,
    /// Finished attempts by outcome.
    attempts: BTreeMap<String, u64>,
    lost_attempts: u64,
    /// Retries, by how the previous attempt ended.
    retries: BTreeMap<&'static str, u64>,
    preemptions: u64,
    rollbacks: u64,
    /// Tasks restored from the cache.
    cache_hits: u64,
    /// Tasks whose cache lookup found nothing.
    cache_misses: u64,
    /// Time from queued to placed.
    queue_waits: Histogram,
    /// Time from a task's last placement to its end.
    task_durations: BTreeMap<FinishedTaskLabels, Histogram>,
}

/// Labels of a finished task: pipeline, stage and final state.
type FinishedTaskLabels = [String; 3];

/// Counts new events until the coordinator stops.
pub async fn count_events(
    counters: Arc<EventCounters>,
    replicated: ReplicatedState,
    stop: CancellationToken,
) {
    counters.skip_existing_events(&replicated.local_view().state);
    let mut changes = replicated.watch();
    while !stop.is_cancelled() {
        counters.count(&replicated.local_view().state);
        tokio::select! {
            // Both branches are cancel-safe.
            () = tokio::time::sleep(COUNT_INTERVAL) => {}
            () = stop.cancelled() => break,
        }
        tokio::select! {
            // Both branches are cancel-safe.
            changed = changes.changed() => if changed.is_err() { break },
            () = stop.cancelled() => break,
        }
    }
}

impl EventCounters {
    fn counts(&self) -> MutexGuard<'_, EventCounts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Skips the events that are already in `state`.
    fn skip_existing_events(&self, state: &State) {
        self.counts().last_counted = state.events.last().map_or((0, 0), |(number, _)| *number);
    }

    fn count(&self, state: &State) {
        let mut counts = self.counts();
        let (raft_index, position_in_entry) = counts.last_counted;
        for (number, event) in state.events.range((raft_index, position_in_entry + 1)..) {
            counts.last_counted = *number;
            counts.count_event(&event.kind, event.at, state);
        }
    }

    /// Writes the metric families to `encoder`.
    pub fn write_families(&self, encoder: &mut PrometheusEncoder) {
        self.collections.write_families(encoder);
        let counts = self.counts();
        let write_labelled = |family: &mut runyard_telemetry::MetricFamily<'_>,
                              label,
                              counts: &BTreeMap<String, u64>| {
            for (label_value, count) in counts {
                family.sample(&[(label, label_value)], *count as f64);
            }
        };

        let help = "Runs finished since this coordinator started, by final state.";
        write_labelled(
            &mut encoder.counter("runyard_runs_finished_total", help),
            "state",
            &counts.runs,
        );

        let help = "Attempts finished since this coordinator started, by outcome: `failure` is caused by the \
             stage, `error` by the infrastructure or Runyard, and `given_back` by preemption or a drain.";
        write_labelled(
            &mut encoder.counter("runyard_attempts_finished_total", help),
            "outcome",
            &counts.attempts,
        );

        let help = "Attempts lost because their node was unreachable for longer than the timeout.";
        encoder
            .counter("runyard_attempts_lost_total", help)
            .sample(&[], counts.lost_attempts as f64);

        let help = "Retry attempts, by the outcome of the previous attempt; `asked` is a retry requested by a user.";
        let mut family = encoder.counter("runyard_retries_total", help);
        for (reason, count) in &counts.retries {
            family.sample(&[("reason", reason)], *count as f64);
        }

        let help = "Attempts preempted for waiting work.";
        encoder.counter("runyard_preemptions_total", help).sample(&[], counts.preemptions as f64);

        let help = "Deployment rollbacks to an earlier revision.";
        encoder.counter("runyard_rollbacks_total", help).sample(&[], counts.rollbacks as f64);

        let help = "Stage cache lookups for tasks, by result.";
        encoder
            .counter("runyard_cache_requests_total", help)
            .sample(&[("result", "hit")], counts.cache_hits as f64)
            .sample(&[("result", "miss")], counts.cache_misses as f64);

        let help = "Time that tasks spent queued before placement.";
        encoder
            .histogram("runyard_queue_wait_seconds", help)
            .add_histogram_samples(&[], &counts.queue_waits);

        let help = "Duration of finished tasks, measured from their last placement.";
        let mut family = encoder.histogram("runyard_stage_duration_seconds", help);
        for ([pipeline, stage, result], histogram) in &counts.task_durations {
            let labels: [(&str, &str); 3] =
                [("pipeline", pipeline), ("stage", stage), ("result", result)];
            family.add_histogram_samples(&labels, histogram);
        }

        drop(counts);
        self.latency.write_families(encoder);
    }
}

impl EventCounts {
    fn count_event(&mut self, kind: &EventKind, at: TimestampMs, state: &State) {
        let seconds_since = |since: TimestampMs| at.since(since).0 as f64 / 1_000.0;
        match kind {
            EventKind::RunFinished { state, .. } => {
                *self.runs.entry(state.clone()).or_default() += 1
            }
            EventKind::AttemptFinished { attempt, task, outcome, .. } => {
                let label_value =
                    if *outcome == AttemptOutcome::Error && was_requeued(state, task, attempt) {
                        GIVEN_BACK
                    } else {
                        outcome.as_str()
                    };
                *self.attempts.entry(label_value.to_owned()).or_default() += 1;
            }
            EventKind::AttemptLost { .. } => self.lost_attempts += 1,
            EventKind::AttemptPreempted { .. } => self.preemptions += 1,
            EventKind::RolledBack { .. } => self.rollbacks += 1,
            EventKind::AttemptPlaced { task, attempt, .. } => {
                let queued_at = state.tasks.get(task).and_then(|task| task.queued_at);
                if let Some(since) = queued_at {
                    self.queue_waits.add(seconds_since(since));
                }
                if let Some(reason) = attempt_retry_reason(state, task, attempt) {
                    *self.retries.entry(reason).or_default() += 1;
                }
            }
            EventKind::TaskRestored { .. } => self.cache_hits += 1,
            // Count only the first time a task is queued. A requeue has a reason.
            EventKind::TaskQueued { task, reason } if reason.is_empty() => {
                self.cache_misses += u64::from(cache_use::is_consulted(state, task));
            }
            EventKind::TaskFinished { task, state: result, .. } => {
                let last_attempt = state.tasks.get(task).and_then(|task| task.attempts.last());
                if let Some(last_attempt) = last_attempt {
                    self.task_duration_histogram(task, result)
                        .add(seconds_since(last_attempt.placed_at));
                }
            }
            _ => {}
        }
    }

    /// Returns the duration histogram for `task`'s pipeline, stage and result.
    fn task_duration_histogram(&mut self, task: &TaskKey, result: &str) -> &mut Histogram {
        let (pipeline, stage) = match &task.parent {
            Parent::Stage { run, stage } => (run.pipeline.to_string(), stage.to_string()),
            Parent::Revision { .. } => Default::default(),
        };
        let mut key = [pipeline, stage, result.to_owned()];
        if self.task_durations.len() >= STAGES_MAX && !self.task_durations.contains_key(&key) {
            key = [String::new(), String::new(), result.to_owned()];
        }
        self.task_durations.entry(key).or_default()
    }
}

/// Returns the retry reason: how the previous attempt ended. `None` for a first attempt.
fn attempt_retry_reason(state: &State, task: &TaskKey, attempt: &str) -> Option<&'static str> {
    let key = AttemptKey::parse(&task.project, attempt).ok()?;
    let mut attempts = state.tasks.get(task)?.attempts.iter().rev();
    let previous = attempts.find(|previous| previous.number < key.number)?;
    Some(match &previous.outcome {
        Some(Outcome::Ended { cause: Cause::Failure, .. }) => Cause::Failure.as_str(),
        Some(Outcome::Succeeded | Outcome::Ended { cause: Cause::Cancelled, .. }) => "asked",
        _ if previous.stop.as_ref().is_some_and(|stop| stop.is_requeued) => GIVEN_BACK,
        None | Some(Outcome::Ended { cause: Cause::Error, .. }) => Cause::Error.as_str(),
    })
}

/// Returns whether an attempt ended because it was requeued, as by preemption or eviction.
fn was_requeued(state: &State, task: &TaskKey, attempt: &str) -> bool {
    let key = AttemptKey::parse(&task.project, attempt).ok();
    let stop = key.and_then(|key| state.attempt(&key)?.1.stop.as_ref());
    stop.is_some_and(|stop| stop.is_requeued)
}

#[cfg(test)]
mod tests {
    use runyard_state::{Command, EvictAttempt, STATE_VERSION, SetVersion};
    use runyard_test_state::StateFixture;

    use super::*;

    #[test]
    fn evicted_attempt_is_not_counted_as_error() {
        let (counters, mut env) = (EventCounters::default(), StateFixture::new());
        env.ok(Command::SetVersion(SetVersion { version: STATE_VERSION, principal: "ada".into() }));
        env.node("n1", &[]);
        env.submit("version: 3\nname: w\nstages:\n  a: { run: x }\n  b: { run: x }\n");
        for task in ["w-1/a", "w-1/b"] {
            env.queue(task, Vec::new());
            let attempt = env.place(task, &["n1"]);
            if task == "w-1/a" {
                let reason = "node n1 is drained".to_owned();
                let evict = EvictAttempt { attempt: attempt.clone(), reason };
                env.ok(Command::EvictAttempt(evict));
            }
            let outcome = Outcome::Ended { cause: Cause::Error, reason: "it is over".into() };
            env.finish(attempt, outcome, 0, Default::default());
        }
        env.place("w-1/a", &["n1"]);
        counters.count(&env.state);
        let counts = counters.counts();
        let expected = [("error".to_owned(), 1), (GIVEN_BACK.to_owned(), 1)];
        assert_eq!(counts.attempts, BTreeMap::from(expected));
        assert_eq!(counts.retries, BTreeMap::from([(GIVEN_BACK, 1)]));
        assert_eq!((counts.cache_hits, counts.cache_misses), (0, 2), "each asked it once");
    }
}
