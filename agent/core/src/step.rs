//! The transition function: maps each input to the effects to execute.
//!
//! A *tombstone* is the leader's order to stop a worker. A worker is *released* once it has a
//! result and none of its processes remains. Its *predecessor* is the worker whose resources it
//! waits for. An *exclusive* worker runs only under a lease, which acknowledged heartbeats extend.

use std::collections::{BTreeMap, BTreeSet};

use runyard_planted::{Bug, planted};
use runyard_types::{Cause, Outcome, WorkerKey};

use crate::state::{LifecycleStep, TrackedWorker};
use crate::{
    AgentCore, CoreEffect, CoreInput, DesiredSet, DesiredWorker, RecoveredStep, RecoveredWorker,
    Tombstone,
};

/// The reason reported for a worker that ran on this node but whose directory is gone.
pub(crate) const FOLDER_GONE: &str =
    "the worker directory is missing from the node's state directory, so the outcome is unknown";

impl AgentCore {
    /// Applies an input and returns the effects, which the caller must execute in order.
    pub fn step(&mut self, input: CoreInput) -> Vec<CoreEffect> {
        let mut effects = Vec::new();
        match input {
            CoreInput::Recovered(recovered) => {
                recovered.into_iter().for_each(|worker| self.on_recovered(worker, &mut effects))
            }
            CoreInput::Connected => {
                self.on_connected();
                self.resend_logs(&mut effects);
            }
            CoreInput::HeartbeatAcked { sent_ms } => self.on_heartbeat_acked(sent_ms, &mut effects),
            CoreInput::Desired(set) => self.on_desired_set(set, &mut effects),
            CoreInput::Prepared { key, port } => self.on_prepared(&key, port, &mut effects),
            CoreInput::NotStarted { key, outcome } => {
                self.on_not_started(&key, outcome, &mut effects)
            }
            CoreInput::Started { key } => self.on_started(&key, &mut effects),
            CoreInput::Wedged { key } => self.on_wedged(&key, &mut effects),
            CoreInput::Ended { key } => self.on_ended(&key, &mut effects),
            CoreInput::Published { key, outcome } => self.on_published(&key, outcome, &mut effects),
            CoreInput::LogSealed { key } => self.on_sealed(&key, &mut effects),
            // The log is no longer wanted, so stop waiting for it to be sealed in the store.
            CoreInput::Expired { key } => {
                if self.workers.get(&key).is_some_and(TrackedWorker::is_released) {
                    self.on_sealed(&key, &mut effects);
                }
            }
        }
        effects
    }

    fn on_recovered(&mut self, recovered: RecoveredWorker, effects: &mut Vec<CoreEffect>) {
        let RecoveredWorker { key, step } = recovered;
        if self.workers.contains_key(&key) {
            return;
        }

        let step = match step {
            RecoveredStep::Running => LifecycleStep::Running,
            RecoveredStep::Ended => LifecycleStep::Publishing { all_exited: true },
            RecoveredStep::Finished(outcome) => LifecycleStep::Released(outcome),
        };
        let is_publishing = matches!(step, LifecycleStep::Publishing { .. });
        self.workers.insert(key.clone(), TrackedWorker::new(step));

        effects.push(CoreEffect::Follow(key.clone()));
        if is_publishing {
            effects.push(CoreEffect::Publish { key: key.clone(), stopped: false });
        }
        self.report(&key, effects);
    }

    fn on_desired_set(&mut self, set: DesiredSet, effects: &mut Vec<CoreEffect>) {
        // The set is stale: it was delayed, or comes from a former leader.
        if set.version < self.applied_version {
            return;
        }

        if set.version > self.applied_version {
            self.applied_version = set.version;
            effects.push(CoreEffect::Persist(set.version));
        }
        self.has_desired_set = true;
        self.has_desired_set_in_session = true;

        let tombstones: BTreeMap<&WorkerKey, &Tombstone> =
            set.tombstones.iter().map(|tombstone| (&tombstone.key, tombstone)).collect();
        // Register every worker before starting any, since another worker may hold its resources.
        for worker in &set.workers {
            self.track_desired(worker, tombstones.get(&worker.key).copied(), effects);
        }
        for tombstone in &set.tombstones {
            self.apply_tombstone(tombstone, effects);
        }
        self.start_prepared(effects);

        let listed: BTreeSet<&WorkerKey> = set.workers.iter().map(|worker| &worker.key).collect();
        for (key, worker) in &mut self.workers {
            worker.is_desired = listed.contains(key);
            if !worker.is_desired && std::mem::take(&mut worker.defers_log_close) {
                effects.push(CoreEffect::CloseLog(key.clone()));
            }
        }
        self.extend_leases(effects);

        let absent: Vec<WorkerKey> =
            self.workers.keys().filter(|key| !listed.contains(key)).cloned().collect();
        for key in &absent {
            self.remove_if_done(key, effects);
        }
        self.report_orphans(effects);
    }

    fn track_desired(
        &mut self,
        desired: &DesiredWorker,
        tombstone: Option<&Tombstone>,
        effects: &mut Vec<CoreEffect>,
    ) {
        let key = &desired.key;
        if let Some(worker) = self.workers.get_mut(key) {
            worker.may_start |= desired.may_start;
            worker.predecessor.clone_from(&desired.predecessor);
            worker.lease_ms = desired.lease_ms;
            return;
        }

        let step = match (tombstone, desired.started) {
            (Some(tombstone), _) => LifecycleStep::Released(cancelled(&tombstone.reason)),
            // Starting it again would run it twice.
            (None, true) => LifecycleStep::Released(Outcome::Ended {
                cause: Cause::Error,
                reason: FOLDER_GONE.to_owned(),
            }),
            (None, false) => LifecycleStep::Preparing,
        };
        let should_prepare = step == LifecycleStep::Preparing;

        let mut worker = TrackedWorker::new(step);
        worker.may_start = desired.may_start;
        worker.predecessor.clone_from(&desired.predecessor);
        worker.lease_ms = desired.lease_ms;
        worker.defers_log_close = desired.started;
        self.workers.insert(key.clone(), worker);

        if should_prepare {
            effects.push(CoreEffect::Prepare(key.clone()));
        } else {
            self.report(key, effects);
            effects.extend((!desired.started).then(|| CoreEffect::CloseLog(key.clone())));
        }
    }

    fn apply_tombstone(&mut self, tombstone: &Tombstone, effects: &mut Vec<CoreEffect>) {
        let key = &tombstone.key;
        let Some(worker) = self.workers.get_mut(key) else { return };
        // A bug that tests can inject, to show that the simulation detects it.
        if worker.step == LifecycleStep::Running && planted(Bug::TombstoneIgnored) {
            return;
        }

        let was_stopping = match &worker.stop_request {
            // Every set repeats its tombstones; only a shorter grace period changes anything.
            Some((_, grace_ms)) if *grace_ms <= tombstone.grace_ms => return,
            previous => previous.is_some(),
        };
        worker.stop_request = Some((tombstone.reason.clone(), tombstone.grace_ms));

        match worker.step {
            LifecycleStep::Preparing if was_stopping => {}
            LifecycleStep::Preparing => effects.push(CoreEffect::CancelPrepare(key.clone())),
            LifecycleStep::Prepared => {
                self.release_unstarted(key, cancelled(&tombstone.reason), effects)
            }
            // The stop is sent when `Started` arrives.
            LifecycleStep::Starting => {}
            LifecycleStep::Running => {
                effects.push(CoreEffect::Stop { key: key.clone(), grace_ms: tombstone.grace_ms });
            }
            LifecycleStep::Publishing { .. } => {
                effects.push(CoreEffect::ExpeditePublish(key.clone()))
            }
            LifecycleStep::Finished(_) | LifecycleStep::Released(_) => {}
        }
    }

    fn on_prepared(&mut self, key: &WorkerKey, port: u16, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.worker_in_step(key, |step| *step == LifecycleStep::Preparing)
        else {
            return;
        };
        worker.port = port;
        if let Some((reason, _)) = &worker.stop_request {
            let outcome = cancelled(reason);
            self.release_unstarted(key, outcome, effects);
            return;
        }

        worker.step = LifecycleStep::Prepared;
        if !worker.may_start {
            // The gang waits for this report. A worker that only waits for resources need not
            // report.
            self.report(key, effects);
        }
        self.start_prepared(effects);
    }

    /// Starts the workers that are ready. For an exclusive worker, requests a heartbeat instead.
    fn start_prepared(&mut self, effects: &mut Vec<CoreEffect>) {
        for key in self.ready_workers() {
            match self.workers.get_mut(&key) {
                Some(worker) if worker.lease_ms.is_some() => {
                    effects.push(CoreEffect::SendHeartbeat)
                }
                Some(worker) => {
                    worker.step = LifecycleStep::Starting;
                    effects.push(CoreEffect::Start(key));
                }
                None => {}
            }
        }
    }

    /// Returns the prepared workers that nothing blocks. Exclusive workers among them still need an
    /// acknowledged heartbeat.
    pub(crate) fn ready_workers(&self) -> Vec<WorkerKey> {
        let key_if_ready = |(key, worker): (&WorkerKey, &TrackedWorker)| {
            let is_ready = worker.step == LifecycleStep::Prepared
                && worker.may_start
                && worker.stop_request.is_none();
            (is_ready && self.has_free_resources(key)).then(|| key.clone())
        };
        self.workers.iter().filter_map(key_if_ready).collect()
    }

    fn on_not_started(&mut self, key: &WorkerKey, outcome: Outcome, effects: &mut Vec<CoreEffect>) {
        let is_unstarted = |step: &LifecycleStep| {
            matches!(
                step,
                LifecycleStep::Preparing | LifecycleStep::Prepared | LifecycleStep::Starting
            )
        };
        let Some(worker) = self.worker_in_step(key, is_unstarted) else { return };
        let outcome = match &worker.stop_request {
            Some((reason, _)) => cancelled(reason),
            None => outcome,
        };
        self.release_unstarted(key, outcome, effects);
    }

    fn on_started(&mut self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.worker_in_step(key, |step| *step == LifecycleStep::Starting) else {
            return;
        };
        worker.step = LifecycleStep::Running;
        let stop = worker.stop_request.clone();

        self.report(key, effects);
        effects.push(CoreEffect::Follow(key.clone()));
        if let Some((_, grace_ms)) = stop {
            effects.push(CoreEffect::Stop { key: key.clone(), grace_ms });
        }
    }

    /// Publishes the result of a worker that has ended but left a process that cannot be killed.
    fn on_wedged(&mut self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        if self.worker_in_step(key, |step| *step == LifecycleStep::Running).is_some() {
            let all_exited = false;
            self.publish(key, all_exited, effects);
        }
    }

    fn on_ended(&mut self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.workers.get_mut(key) else { return };
        match &mut worker.step {
            LifecycleStep::Running => {
                let all_exited = true;
                self.publish(key, all_exited, effects);
            }
            LifecycleStep::Publishing { all_exited } => *all_exited = true,
            LifecycleStep::Finished(outcome) => {
                worker.step = LifecycleStep::Released(outcome.clone());
                self.on_released(key, effects);
            }
            LifecycleStep::Preparing
            | LifecycleStep::Prepared
            | LifecycleStep::Starting
            | LifecycleStep::Released(_) => {}
        }
    }

    fn publish(&mut self, key: &WorkerKey, all_exited: bool, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.workers.get_mut(key) else { return };
        worker.step = LifecycleStep::Publishing { all_exited };
        let stopped = worker.stop_request.is_some();
        self.report(key, effects);
        effects.push(CoreEffect::Publish { key: key.clone(), stopped });
    }

    fn on_published(&mut self, key: &WorkerKey, outcome: Outcome, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.workers.get_mut(key) else { return };
        let LifecycleStep::Publishing { all_exited } = worker.step else { return };

        let outcome = match (&worker.stop_request, outcome) {
            // The worker succeeded before the stop reached it, so the success stands.
            (_, Outcome::Succeeded) => Outcome::Succeeded,
            (Some((reason, _)), Outcome::Ended { .. }) => cancelled(reason),
            (None, ended) => ended,
        };

        if all_exited {
            worker.step = LifecycleStep::Released(outcome);
            self.on_released(key, effects);
        } else {
            worker.step = LifecycleStep::Finished(outcome);
            self.report(key, effects);
        }
    }

    fn on_released(&mut self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        self.report(key, effects);
        self.start_prepared(effects);
        self.remove_if_done(key, effects);
        self.report_orphans(effects);
    }

    fn on_sealed(&mut self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.workers.get_mut(key) else { return };
        worker.is_log_sealed = true;
        self.remove_if_done(key, effects);
    }

    /// Has each sealed log confirmed in the new session. A cluster that was restored from a backup may lack
    /// its end, and would wait for that for as long as the session lasts, because the hello lists the worker.
    fn resend_logs(&mut self, effects: &mut Vec<CoreEffect>) {
        for (key, worker) in &mut self.workers {
            if std::mem::take(&mut worker.is_log_sealed) {
                effects.push(CoreEffect::ResendLog(key.clone()));
            }
        }
    }

    /// Releases a worker that never ran and therefore has no log.
    fn release_unstarted(
        &mut self,
        key: &WorkerKey,
        outcome: Outcome,
        effects: &mut Vec<CoreEffect>,
    ) {
        let Some(worker) = self.workers.get_mut(key) else { return };
        worker.step = LifecycleStep::Released(outcome);
        self.report(key, effects);
        effects.push(CoreEffect::CloseLog(key.clone()));
        self.start_prepared(effects);
        self.report_orphans(effects);
    }

    /// Removes a worker's directory once the worker is released, its log is in the store, and the
    /// desired set no longer lists it.
    fn remove_if_done(&mut self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.workers.get(key) else { return };
        if worker.is_released()
            && worker.is_log_sealed
            && self.has_desired_set
            && !worker.is_desired
        {
            self.workers.remove(key);
            effects.push(CoreEffect::Remove(key.clone()));
        }
    }

    fn report_orphans(&mut self, effects: &mut Vec<CoreEffect>) {
        if !self.has_desired_set {
            return;
        }

        let unlisted =
            self.workers.iter().filter(|(_, worker)| !worker.is_desired && !worker.is_released());
        let orphans: Vec<WorkerKey> = unlisted.map(|(key, _)| key.clone()).collect();
        if orphans != self.orphans {
            self.orphans.clone_from(&orphans);
            effects.push(CoreEffect::Orphans(orphans));
        }
    }

    /// Returns the worker if its step satisfies `is_expected`. This filters out late and duplicate inputs.
    fn worker_in_step(
        &mut self,
        key: &WorkerKey,
        is_expected: impl Fn(&LifecycleStep) -> bool,
    ) -> Option<&mut TrackedWorker> {
        self.workers.get_mut(key).filter(|worker| is_expected(&worker.step))
    }

    fn report(&self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        if let Some(status) = self.status(key) {
            effects.push(CoreEffect::Report { key: key.clone(), status });
        }
    }
}

fn cancelled(reason: &str) -> Outcome {
    Outcome::Ended { cause: Cause::Cancelled, reason: reason.to_owned() }
}
