//! The transition function: maps each input to the effects to execute.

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
            CoreInput::Found(found) => {
                found.into_iter().for_each(|one| self.found(one, &mut effects))
            }
            CoreInput::Connected => self.connected(),
            CoreInput::Heard { sent_ms } => self.heard(sent_ms, &mut effects),
            CoreInput::Desired(set) => self.desired(set, &mut effects),
            CoreInput::Prepared { key, port } => self.prepared(&key, port, &mut effects),
            CoreInput::NotStarted { key, outcome } => self.not_started(&key, outcome, &mut effects),
            CoreInput::Started { key } => self.started(&key, &mut effects),
            CoreInput::Wedged { key } => self.wedged(&key, &mut effects),
            CoreInput::Ended { key } => self.ended(&key, &mut effects),
            CoreInput::Published { key, outcome } => self.published(&key, outcome, &mut effects),
            CoreInput::Sealed { key } => self.sealed(&key, &mut effects),
            CoreInput::Expired { key } => {
                if self.workers.get(&key).is_some_and(TrackedWorker::is_released) {
                    self.sealed(&key, &mut effects);
                }
            }
        }
        effects
    }

    fn found(&mut self, found: RecoveredWorker, effects: &mut Vec<CoreEffect>) {
        let RecoveredWorker { key, step } = found;
        if self.workers.contains_key(&key) {
            return;
        }
        let step = match step {
            RecoveredStep::Running => LifecycleStep::Running,
            RecoveredStep::Ended => LifecycleStep::Publishing { gone: true },
            RecoveredStep::Finished(outcome) => LifecycleStep::Released(outcome),
        };
        let publishing = matches!(step, LifecycleStep::Publishing { .. });
        self.workers.insert(key.clone(), TrackedWorker::new(step));
        effects.push(CoreEffect::Follow(key.clone()));
        if publishing {
            effects.push(CoreEffect::Publish { key: key.clone(), stopped: false });
        }
        self.report(&key, effects);
    }

    fn desired(&mut self, set: DesiredSet, effects: &mut Vec<CoreEffect>) {
        // The set is stale: it was delayed, or comes from a former leader.
        if set.at < self.seen {
            return;
        }
        if set.at > self.seen {
            self.seen = set.at;
            effects.push(CoreEffect::Persist(set.at));
        }
        (self.has_set, self.is_told) = (true, true);
        let stops: BTreeMap<&WorkerKey, &Tombstone> =
            set.tombstones.iter().map(|stop| (&stop.key, stop)).collect();
        // Register every worker before starting any, since another worker may hold its resources.
        for worker in &set.workers {
            self.want(worker, stops.get(&worker.key).copied(), effects);
        }
        for stop in &set.tombstones {
            self.stop(stop, effects);
        }
        self.start_prepared(effects);
        let named: BTreeSet<&WorkerKey> = set.workers.iter().map(|worker| &worker.key).collect();
        for (key, worker) in &mut self.workers {
            worker.wanted = named.contains(key);
            if !worker.wanted && std::mem::take(&mut worker.closes_later) {
                effects.push(CoreEffect::CloseLog(key.clone()));
            }
        }
        self.hold(effects);
        let absent: Vec<WorkerKey> =
            self.workers.keys().filter(|key| !named.contains(key)).cloned().collect();
        for key in &absent {
            self.remove_if_done(key, effects);
        }
        self.tell_orphans(effects);
    }

    fn want(
        &mut self,
        wanted: &DesiredWorker,
        stop: Option<&Tombstone>,
        effects: &mut Vec<CoreEffect>,
    ) {
        let key = &wanted.key;
        if let Some(worker) = self.workers.get_mut(key) {
            worker.go |= wanted.go;
            worker.after.clone_from(&wanted.after);
            worker.holds_ms = wanted.holds_ms;
            return;
        }
        let step = match (stop, wanted.started) {
            (Some(stop), _) => LifecycleStep::Released(cancelled(&stop.reason)),
            // Starting it again would run it twice.
            (None, true) => LifecycleStep::Released(Outcome::Ended {
                cause: Cause::Error,
                reason: FOLDER_GONE.to_owned(),
            }),
            (None, false) => LifecycleStep::Preparing,
        };
        let starts = step == LifecycleStep::Preparing;
        let mut worker = TrackedWorker::new(step);
        worker.go = wanted.go;
        worker.after.clone_from(&wanted.after);
        worker.holds_ms = wanted.holds_ms;
        worker.closes_later = wanted.started;
        self.workers.insert(key.clone(), worker);
        if starts {
            effects.push(CoreEffect::Prepare(key.clone()));
        } else {
            self.report(key, effects);
            effects.extend((!wanted.started).then(|| CoreEffect::CloseLog(key.clone())));
        }
    }

    fn stop(&mut self, stop: &Tombstone, effects: &mut Vec<CoreEffect>) {
        let key = &stop.key;
        let Some(worker) = self.workers.get_mut(key) else { return };
        if worker.step == LifecycleStep::Running && planted(Bug::TombstoneIgnored) {
            return;
        }
        let asked_before = match &worker.stop {
            // Every set repeats its tombstones; only a shorter grace period changes anything.
            Some((_, grace_ms)) if *grace_ms <= stop.grace_ms => return,
            asked => asked.is_some(),
        };
        worker.stop = Some((stop.reason.clone(), stop.grace_ms));
        match worker.step {
            LifecycleStep::Preparing if asked_before => {}
            LifecycleStep::Preparing => effects.push(CoreEffect::CancelPrepare(key.clone())),
            LifecycleStep::Prepared => {
                self.release_unstarted(key, cancelled(&stop.reason), effects)
            }
            // The stop is sent when `Started` arrives.
            LifecycleStep::Starting => {}
            LifecycleStep::Running => {
                effects.push(CoreEffect::Stop { key: key.clone(), grace_ms: stop.grace_ms });
            }
            LifecycleStep::Publishing { .. } => effects.push(CoreEffect::Hurry(key.clone())),
            LifecycleStep::Finished(_) | LifecycleStep::Released(_) => {}
        }
    }

    fn prepared(&mut self, key: &WorkerKey, port: u16, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.at(key, |step| *step == LifecycleStep::Preparing) else { return };
        worker.port = port;
        if let Some((reason, _)) = &worker.stop {
            let outcome = cancelled(reason);
            self.release_unstarted(key, outcome, effects);
            return;
        }
        worker.step = LifecycleStep::Prepared;
        if !worker.go {
            // The gang waits for this report. A worker that only waits for resources need not
            // report.
            self.report(key, effects);
        }
        self.start_prepared(effects);
    }

    /// Starts the workers that are ready. For an exclusive worker, requests a heartbeat instead.
    fn start_prepared(&mut self, effects: &mut Vec<CoreEffect>) {
        for key in self.ready() {
            match self.workers.get_mut(&key) {
                Some(worker) if worker.holds_ms.is_some() => effects.push(CoreEffect::Beat),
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
    pub(crate) fn ready(&self) -> Vec<WorkerKey> {
        let due = |(key, worker): (&WorkerKey, &TrackedWorker)| {
            let ready =
                worker.step == LifecycleStep::Prepared && worker.go && worker.stop.is_none();
            (ready && self.has_room(key)).then(|| key.clone())
        };
        self.workers.iter().filter_map(due).collect()
    }

    fn not_started(&mut self, key: &WorkerKey, outcome: Outcome, effects: &mut Vec<CoreEffect>) {
        let here = |step: &LifecycleStep| {
            matches!(
                step,
                LifecycleStep::Preparing | LifecycleStep::Prepared | LifecycleStep::Starting
            )
        };
        let Some(worker) = self.at(key, here) else { return };
        let outcome = match &worker.stop {
            Some((reason, _)) => cancelled(reason),
            None => outcome,
        };
        self.release_unstarted(key, outcome, effects);
    }

    fn started(&mut self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.at(key, |step| *step == LifecycleStep::Starting) else { return };
        worker.step = LifecycleStep::Running;
        let stop = worker.stop.clone();
        self.report(key, effects);
        effects.push(CoreEffect::Follow(key.clone()));
        if let Some((_, grace_ms)) = stop {
            effects.push(CoreEffect::Stop { key: key.clone(), grace_ms });
        }
    }

    fn wedged(&mut self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        if self.at(key, |step| *step == LifecycleStep::Running).is_some() {
            self.publish(key, false, effects);
        }
    }

    fn ended(&mut self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.workers.get_mut(key) else { return };
        match &mut worker.step {
            LifecycleStep::Running => self.publish(key, true, effects),
            LifecycleStep::Publishing { gone } => *gone = true,
            LifecycleStep::Finished(outcome) => {
                worker.step = LifecycleStep::Released(outcome.clone());
                self.released(key, effects);
            }
            LifecycleStep::Preparing
            | LifecycleStep::Prepared
            | LifecycleStep::Starting
            | LifecycleStep::Released(_) => {}
        }
    }

    fn publish(&mut self, key: &WorkerKey, gone: bool, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.workers.get_mut(key) else { return };
        worker.step = LifecycleStep::Publishing { gone };
        let stopped = worker.stop.is_some();
        self.report(key, effects);
        effects.push(CoreEffect::Publish { key: key.clone(), stopped });
    }

    fn published(&mut self, key: &WorkerKey, outcome: Outcome, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.workers.get_mut(key) else { return };
        let LifecycleStep::Publishing { gone } = worker.step else { return };
        let outcome = match (&worker.stop, outcome) {
            // The worker succeeded before the stop reached it, so the success stands.
            (_, Outcome::Succeeded) => Outcome::Succeeded,
            (Some((reason, _)), Outcome::Ended { .. }) => cancelled(reason),
            (None, ended) => ended,
        };
        if gone {
            worker.step = LifecycleStep::Released(outcome);
            self.released(key, effects);
        } else {
            worker.step = LifecycleStep::Finished(outcome);
            self.report(key, effects);
        }
    }

    fn released(&mut self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        self.report(key, effects);
        self.start_prepared(effects);
        self.remove_if_done(key, effects);
        self.tell_orphans(effects);
    }

    fn sealed(&mut self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.workers.get_mut(key) else { return };
        worker.sealed = true;
        self.remove_if_done(key, effects);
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
        self.tell_orphans(effects);
    }

    /// Removes a worker's directory once the worker is released, its log is in the store, and the
    /// desired set no longer lists it.
    fn remove_if_done(&mut self, key: &WorkerKey, effects: &mut Vec<CoreEffect>) {
        let Some(worker) = self.workers.get(key) else { return };
        if worker.is_released() && worker.sealed && self.has_set && !worker.wanted {
            self.workers.remove(key);
            effects.push(CoreEffect::Remove(key.clone()));
        }
    }

    fn tell_orphans(&mut self, effects: &mut Vec<CoreEffect>) {
        if !self.has_set {
            return;
        }
        let unnamed = self.workers.iter().filter(|(_, w)| !w.wanted && !w.is_released());
        let orphans: Vec<WorkerKey> = unnamed.map(|(key, _)| key.clone()).collect();
        if orphans != self.orphans {
            self.orphans.clone_from(&orphans);
            effects.push(CoreEffect::Orphans(orphans));
        }
    }

    /// Returns the worker if its step satisfies `fits`. This filters out late and duplicate inputs.
    fn at(
        &mut self,
        key: &WorkerKey,
        fits: impl Fn(&LifecycleStep) -> bool,
    ) -> Option<&mut TrackedWorker> {
        self.workers.get_mut(key).filter(|worker| fits(&worker.step))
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
