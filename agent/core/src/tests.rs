//! Tests of each state machine rule, and a property test of all rules under random input orders.

use std::collections::BTreeMap;

use proptest::prelude::*;
use runyard_types::{Cause, Outcome, ProjectName, WorkerKey};

use super::step::FOLDER_GONE;
use super::*;

fn key(number: u32) -> WorkerKey {
    let text = format!("d-1/train[{number}].1:0");
    WorkerKey::parse(&ProjectName::default_project(), &text).expect("a key")
}

fn at(index: u64) -> DesiredSetVersion {
    DesiredSetVersion { generation: 1, index }
}

fn wanted(number: u32) -> DesiredWorker {
    DesiredWorker {
        key: key(number),
        may_start: true,
        started: false,
        predecessor: None,
        lease_ms: None,
    }
}

fn set(index: u64, workers: &[DesiredWorker]) -> DesiredSet {
    DesiredSet { version: at(index), workers: workers.to_vec(), tombstones: Vec::new() }
}

fn stop(number: u32, grace_ms: u64) -> Tombstone {
    Tombstone { key: key(number), reason: "cancelled by alice".into(), grace_ms }
}

fn cancelled() -> Outcome {
    Outcome::Ended { cause: Cause::Cancelled, reason: "cancelled by alice".into() }
}

/// A core and the effects that it has emitted since the last `take`.
struct CoreFixture {
    core: AgentCore,
    asked: Vec<CoreEffect>,
}

impl CoreFixture {
    fn new() -> Self {
        Self { core: AgentCore::new(DesiredSetVersion::default()), asked: Vec::new() }
    }

    fn tell(&mut self, input: CoreInput) -> &mut Self {
        self.asked.extend(self.core.step(input));
        self
    }

    fn desired(&mut self, set: DesiredSet) -> &mut Self {
        self.tell(CoreInput::Desired(set))
    }

    /// Creates a fixture with one running worker, listed by a set at `index`.
    fn running(number: u32, index: u64) -> Self {
        let mut env = Self::new();
        env.desired(set(index, &[wanted(number)]));
        env.tell(CoreInput::Prepared { key: key(number), port: 0 });
        env.tell(CoreInput::Started { key: key(number) });
        env.asked.clear();
        env
    }

    /// Drains the recorded effects and returns them in short form.
    fn take(&mut self) -> Vec<String> {
        let short = |effect: &CoreEffect| match effect {
            CoreEffect::Persist(at) => format!("persist {}/{}", at.generation, at.index),
            CoreEffect::Prepare(_) => "prepare".into(),
            CoreEffect::CancelPrepare(_) => "cancel".into(),
            CoreEffect::SendHeartbeat => "beat".into(),
            CoreEffect::ExtendLease { until_ms, .. } => format!("hold {until_ms}"),
            CoreEffect::Start(_) => "start".into(),
            CoreEffect::Follow(_) => "follow".into(),
            CoreEffect::Stop { grace_ms, .. } => format!("stop {grace_ms}"),
            CoreEffect::Publish { stopped, .. } => format!("publish stopped={stopped}"),
            CoreEffect::ExpeditePublish(_) => "hurry".into(),
            CoreEffect::CloseLog(_) => "close".into(),
            CoreEffect::ResendLog(_) => "resend".into(),
            CoreEffect::Remove(_) => "remove".into(),
            CoreEffect::Report { status, .. } => format!("report {:?}", status.phase),
            CoreEffect::Orphans(keys) => format!("orphans {}", keys.len()),
        };
        self.asked.drain(..).map(|effect| short(&effect)).collect()
    }

    fn outcome(&self, number: u32) -> Option<Outcome> {
        self.core.status(&key(number))?.outcome
    }
}

#[test]
fn worker_lifecycle_runs_from_desired_to_removed() {
    let mut env = CoreFixture::new();
    let only = key(1);
    env.desired(set(5, &[wanted(1)]));
    assert_eq!(env.take(), ["persist 1/5", "prepare"]);
    env.tell(CoreInput::Prepared { key: only.clone(), port: 0 });
    assert_eq!(env.take(), ["start"]);
    env.tell(CoreInput::Started { key: only.clone() });
    assert_eq!(env.take(), ["report Running", "follow"]);
    env.tell(CoreInput::Ended { key: only.clone() });
    assert_eq!(env.take(), ["report Publishing", "publish stopped=false"]);
    env.tell(CoreInput::Published { key: only.clone(), outcome: Outcome::Succeeded });
    assert_eq!(env.take(), ["report Released"]);
    env.desired(set(6, &[]));
    assert_eq!(env.take(), ["persist 1/6"], "its log is not sealed yet");
    env.tell(CoreInput::LogSealed { key: only });
    assert_eq!(env.take(), ["remove"]);
}

#[test]
fn log_that_was_sealed_in_an_earlier_session_is_confirmed_before_its_worker_is_removed() {
    let mut env = CoreFixture::running(1, 5);
    env.tell(CoreInput::Ended { key: key(1) });
    env.tell(CoreInput::Published { key: key(1), outcome: Outcome::Succeeded });
    env.tell(CoreInput::LogSealed { key: key(1) });
    env.take();
    env.tell(CoreInput::Connected);
    env.desired(set(6, &[]));
    assert_eq!(env.take(), ["resend", "persist 1/6"]);
    env.tell(CoreInput::LogSealed { key: key(1) });
    assert_eq!(env.take(), ["remove"]);
}

#[test]
fn worker_directory_is_kept_until_worker_leaves_desired_set() {
    let mut env = CoreFixture::running(1, 5);
    env.tell(CoreInput::Ended { key: key(1) });
    env.tell(CoreInput::Published { key: key(1), outcome: Outcome::Succeeded });
    env.tell(CoreInput::LogSealed { key: key(1) });
    env.take();
    env.desired(set(7, &[wanted(1)]));
    assert_eq!(env.take(), ["persist 1/7"], "the group has not heard of its end");
    env.desired(set(8, &[]));
    assert_eq!(env.take(), ["persist 1/8", "remove"]);
}

#[test]
fn gang_worker_waits_for_start_signal() {
    let mut env = CoreFixture::new();
    let waits = DesiredWorker { may_start: false, ..wanted(1) };
    env.desired(set(1, std::slice::from_ref(&waits)));
    env.tell(CoreInput::Prepared { key: key(1), port: 4711 });
    assert_eq!(env.take(), ["persist 1/1", "prepare", "report Prepared"]);
    assert_eq!(env.core.status(&key(1)).expect("here").port, 4711);
    env.desired(set(2, &[waits]));
    assert_eq!(env.take(), ["persist 1/2"]);
    env.desired(set(3, &[wanted(1)]));
    assert_eq!(env.take(), ["persist 1/3", "start"]);
    env.desired(set(3, &[wanted(1)]));
    assert_eq!(env.take(), Vec::<String>::new(), "the same set again starts nothing twice");
}

#[test]
fn f28_stale_desired_set_is_ignored() {
    let mut env = CoreFixture::running(1, 5);
    let late = DesiredSet { tombstones: vec![stop(1, 0)], ..set(4, &[wanted(2)]) };
    env.desired(late.clone());
    let mut old_term = late;
    old_term.version = DesiredSetVersion { generation: 0, index: 99 };
    env.desired(old_term);
    assert_eq!(env.take(), Vec::<String>::new());
    assert_eq!(env.core.applied_version(), at(5));
    let mut restarted = AgentCore::new(at(5));
    assert!(restarted.step(CoreInput::Desired(set(4, &[wanted(3)]))).is_empty());
    assert_eq!(restarted.step(CoreInput::Desired(set(5, &[wanted(3)]))).len(), 1);
}

#[test]
fn f28_worker_missing_from_desired_set_is_orphaned_not_killed() {
    let mut env = CoreFixture::running(1, 5);
    env.desired(set(6, &[]));
    assert_eq!(env.take(), ["persist 1/6", "orphans 1"]);
    env.desired(set(7, &[]));
    assert_eq!(env.take(), ["persist 1/7"], "said once");
    env.desired(set(8, &[wanted(1)]));
    assert_eq!(env.take(), ["persist 1/8", "orphans 0"]);
    assert_eq!(env.core.status(&key(1)).expect("here").phase, ReportedPhase::Running);
}

#[test]
fn tombstone_stops_its_worker_once_unless_grace_shrinks() {
    let mut env = CoreFixture::running(1, 5);
    let stops = |index, grace| DesiredSet {
        tombstones: vec![stop(1, grace)],
        ..set(index, &[wanted(1), wanted(2)])
    };
    env.desired(stops(6, 1000));
    assert_eq!(env.take(), ["persist 1/6", "prepare", "stop 1000"]);
    env.desired(stops(7, 1000));
    assert_eq!(env.take(), ["persist 1/7"]);
    env.desired(stops(8, 10));
    assert_eq!(env.take(), ["persist 1/8", "stop 10"], "a shorter grace is news");
    env.tell(CoreInput::Ended { key: key(1) });
    assert_eq!(env.take(), ["report Publishing", "publish stopped=true"]);
    let failed = Outcome::Ended { cause: Cause::Failure, reason: "signal 15".into() };
    env.tell(CoreInput::Published { key: key(1), outcome: failed });
    assert_eq!(env.outcome(1), Some(cancelled()));
}

#[test]
fn worker_that_succeeded_before_tombstone_stays_succeeded() {
    let mut env = CoreFixture::running(1, 5);
    env.tell(CoreInput::Ended { key: key(1) });
    env.take();
    env.desired(DesiredSet { tombstones: vec![stop(1, 0)], ..set(6, &[wanted(1)]) });
    assert_eq!(env.take(), ["persist 1/6", "hurry"], "its room is wanted");
    env.tell(CoreInput::Published { key: key(1), outcome: Outcome::Succeeded });
    assert_eq!(env.outcome(1), Some(Outcome::Succeeded));
}

#[test]
fn stop_before_worker_start_is_deferred_until_it_can_be_applied() {
    let stops = |index| DesiredSet { tombstones: vec![stop(1, 7)], ..set(index, &[wanted(1)]) };
    // During preparation.
    let mut env = CoreFixture::new();
    env.desired(set(1, &[wanted(1)]));
    env.desired(stops(2));
    assert_eq!(env.take(), ["persist 1/1", "prepare", "persist 1/2", "cancel"]);
    let failed = Outcome::Ended { cause: Cause::Error, reason: "cut off".into() };
    env.tell(CoreInput::NotStarted { key: key(1), outcome: failed });
    assert_eq!(env.take(), ["report Released", "close"]);
    assert_eq!(env.outcome(1), Some(cancelled()));
    // Between `Start` and `Started`.
    let mut env = CoreFixture::new();
    env.desired(set(1, &[wanted(1)]));
    env.tell(CoreInput::Prepared { key: key(1), port: 0 });
    env.desired(stops(2));
    env.take();
    env.tell(CoreInput::Started { key: key(1) });
    assert_eq!(env.take(), ["report Running", "follow", "stop 7"]);
    // Prepared, and waiting for its gang.
    let mut env = CoreFixture::new();
    env.desired(set(1, &[DesiredWorker { may_start: false, ..wanted(1) }]));
    env.tell(CoreInput::Prepared { key: key(1), port: 0 });
    env.take();
    env.desired(stops(2));
    assert_eq!(env.take(), ["persist 1/2", "report Released", "close"]);
    assert_eq!(env.outcome(1), Some(cancelled()));
    // First listed together with its tombstone.
    let mut env = CoreFixture::new();
    env.desired(stops(1));
    assert_eq!(env.take(), ["persist 1/1", "report Released", "close"]);
}

#[test]
fn started_worker_with_missing_directory_is_not_restarted() {
    let mut env = CoreFixture::new();
    let ran = DesiredWorker { started: true, ..wanted(1) };
    env.desired(set(1, std::slice::from_ref(&ran)));
    assert_eq!(env.take(), ["persist 1/1", "report Released"]);
    let gone = Outcome::Ended { cause: Cause::Error, reason: FOLDER_GONE.into() };
    assert_eq!(env.outcome(1), Some(gone));
    env.desired(set(2, &[ran]));
    assert_eq!(env.take(), ["persist 1/2"]);
}

#[test]
fn log_of_vanished_worker_is_closed_after_its_attempt_ends() {
    for tombstones in [Vec::new(), vec![stop(1, 5)]] {
        let mut env = CoreFixture::new();
        let ran = DesiredWorker { started: true, ..wanted(1) };
        env.desired(DesiredSet { tombstones, ..set(1, &[ran]) });
        assert_eq!(env.take(), ["persist 1/1", "report Released"]);
        env.desired(set(2, &[])).desired(set(3, &[]));
        assert_eq!(env.take(), ["persist 1/2", "close", "persist 1/3"]);
        env.tell(CoreInput::LogSealed { key: key(1) });
        assert_eq!(env.take(), ["remove"]);
    }
}

#[test]
fn f24_recovered_workers_resume_from_their_last_step() {
    let mut env = CoreFixture::new();
    let lost = Outcome::Ended { cause: Cause::Error, reason: "shim lost".into() };
    env.tell(CoreInput::Recovered(vec![
        RecoveredWorker { key: key(1), step: RecoveredStep::Running },
        RecoveredWorker { key: key(2), step: RecoveredStep::Ended },
        RecoveredWorker { key: key(3), step: RecoveredStep::Finished(lost.clone()) },
    ]));
    assert_eq!(
        env.take(),
        [
            "follow",
            "report Running",
            "follow",
            "publish stopped=false",
            "report Publishing",
            "follow",
            "report Released"
        ]
    );
    assert_eq!(env.outcome(3), Some(lost));
    let ran = |number| DesiredWorker { started: true, ..wanted(number) };
    env.desired(set(9, &[ran(1), ran(2), ran(3)]));
    assert_eq!(env.take(), ["persist 1/9"], "nothing is started anew");
    env.tell(CoreInput::Ended { key: key(1) });
    assert_eq!(env.take(), ["report Publishing", "publish stopped=false"]);
}

#[test]
fn f34_unkillable_worker_publishes_result_before_release() {
    for ends_first in [false, true] {
        let mut env = CoreFixture::running(1, 5);
        env.tell(CoreInput::Wedged { key: key(1) });
        assert_eq!(env.take(), ["report Publishing", "publish stopped=false"]);
        env.tell(CoreInput::Wedged { key: key(1) });
        if ends_first {
            env.tell(CoreInput::Ended { key: key(1) });
        }
        assert_eq!(env.take(), Vec::<String>::new(), "published once");
        let failed = Outcome::Ended { cause: Cause::Failure, reason: "exit status 1".into() };
        env.tell(CoreInput::Published { key: key(1), outcome: failed.clone() });
        env.tell(CoreInput::LogSealed { key: key(1) });
        env.tell(CoreInput::Wedged { key: key(1) });
        assert_eq!(env.outcome(1), Some(failed.clone()));
        if ends_first {
            assert_eq!(env.take(), ["report Released"]);
        } else {
            assert_eq!(env.take(), ["report Finished"]);
            env.desired(DesiredSet { tombstones: vec![stop(1, 0)], ..set(6, &[]) });
            assert_eq!(env.take(), ["persist 1/6", "orphans 1"], "it stays while it is there");
            env.tell(CoreInput::Ended { key: key(1) });
            assert_eq!(env.take(), ["report Released", "remove", "orphans 0"]);
        }
    }
}

#[test]
fn expired_orphan_is_removed_only_after_it_ends() {
    let mut env = CoreFixture::running(1, 5);
    env.desired(set(6, &[]));
    env.tell(CoreInput::Expired { key: key(1) });
    assert!(!env.take().contains(&"remove".to_owned()), "it runs");
    env.tell(CoreInput::Ended { key: key(1) });
    env.tell(CoreInput::Published { key: key(1), outcome: Outcome::Succeeded });
    assert_eq!(
        env.take(),
        ["report Publishing", "publish stopped=false", "report Released", "orphans 0"]
    );
    env.tell(CoreInput::Expired { key: key(1) });
    assert_eq!(env.take(), ["remove"]);
}

fn behind(number: u32, before: u32) -> DesiredWorker {
    DesiredWorker { predecessor: Some(key(before)), ..wanted(number) }
}

#[test]
fn prefetched_worker_is_prepared_and_starts_after_its_predecessor() {
    let mut env = CoreFixture::new();
    // Its key sorts before the key of the worker that it waits for.
    env.desired(set(1, &[behind(1, 2), wanted(2)]));
    assert_eq!(env.take(), ["persist 1/1", "prepare", "prepare"]);
    env.tell(CoreInput::Prepared { key: key(1), port: 0 });
    assert_eq!(env.take(), Vec::<String>::new(), "nobody waits to hear that it is prepared");
    env.tell(CoreInput::Prepared { key: key(2), port: 0 });
    env.tell(CoreInput::Started { key: key(2) });
    env.tell(CoreInput::Ended { key: key(2) });
    assert_eq!(
        env.take(),
        ["start", "report Running", "follow", "report Publishing", "publish stopped=false"]
    );
    env.tell(CoreInput::Published { key: key(2), outcome: Outcome::Succeeded });
    assert_eq!(env.take(), ["report Released", "start"], "no word of the group is waited for");
    env.desired(set(2, &[behind(1, 2), wanted(2)]));
    env.tell(CoreInput::Started { key: key(1) });
    assert_eq!(env.take(), ["persist 1/2", "report Running", "follow"], "started once");
}

#[test]
fn unkillable_worker_keeps_its_allocation() {
    let mut env = CoreFixture::running(2, 1);
    env.desired(set(2, &[wanted(2), behind(1, 2)]));
    env.tell(CoreInput::Prepared { key: key(1), port: 0 });
    env.tell(CoreInput::Wedged { key: key(2) });
    env.tell(CoreInput::Published { key: key(2), outcome: Outcome::Succeeded });
    assert!(!env.take().contains(&"start".to_owned()), "something of it is still there");
    let given_back =
        DesiredSet { tombstones: vec![stop(1, 0)], ..set(3, &[wanted(2), behind(1, 2)]) };
    env.desired(given_back);
    assert_eq!(env.take(), ["persist 1/3", "report Released", "close"]);
    env.tell(CoreInput::Ended { key: key(2) });
    assert_eq!(env.take(), ["report Released"], "it was called off before its turn");
}

#[test]
fn cancelling_prefetched_worker_does_not_start_its_successor_early() {
    let mut env = CoreFixture::running(1, 1);
    let all = [wanted(1), behind(2, 1), behind(3, 2)];
    env.desired(set(2, &all));
    env.tell(CoreInput::Prepared { key: key(2), port: 0 });
    env.tell(CoreInput::Prepared { key: key(3), port: 0 });
    env.take();
    env.desired(DesiredSet { tombstones: vec![stop(2, 0)], ..set(3, &all) });
    assert_eq!(env.take(), ["persist 1/3", "report Released", "close"], "the first runs yet");
    // The leader has relinked the chain around the cancelled worker.
    env.desired(set(4, &[wanted(1), behind(3, 1)]));
    assert_eq!(env.take(), ["persist 1/4"]);
    env.tell(CoreInput::Ended { key: key(1) });
    env.tell(CoreInput::Published { key: key(1), outcome: Outcome::Succeeded });
    assert_eq!(
        env.take(),
        ["report Publishing", "publish stopped=false", "report Released", "start"]
    );
}

#[test]
fn prefetched_worker_starts_if_predecessor_is_unknown_but_not_in_a_cycle() {
    let mut env = CoreFixture::new();
    env.desired(set(1, &[behind(1, 9)]));
    env.tell(CoreInput::Prepared { key: key(1), port: 0 });
    assert_eq!(env.take(), ["persist 1/1", "prepare", "start"]);
    // A cycle is a coordinator bug: no worker starts, and the core does not hang.
    let mut env = CoreFixture::new();
    env.desired(set(1, &[behind(1, 2), behind(2, 1)]));
    env.tell(CoreInput::Prepared { key: key(1), port: 0 });
    env.tell(CoreInput::Prepared { key: key(2), port: 0 });
    assert_eq!(env.take(), ["persist 1/1", "prepare", "prepare"]);
}

/// Simulates the result of an effect, so that the random input orders remain realistic.
fn answer(effect: &CoreEffect, fails: bool) -> Option<CoreInput> {
    let failed = || Outcome::Ended { cause: Cause::Failure, reason: "exit status 1".into() };
    match effect.clone() {
        CoreEffect::Prepare(key) if fails => Some(CoreInput::NotStarted { key, outcome: failed() }),
        CoreEffect::Prepare(key) => Some(CoreInput::Prepared { key, port: 1 }),
        CoreEffect::Start(key) => Some(CoreInput::Started { key }),
        CoreEffect::Stop { key, .. } => Some(CoreInput::Ended { key }),
        CoreEffect::Publish { key, .. } if fails => {
            Some(CoreInput::Published { key, outcome: failed() })
        }
        CoreEffect::Publish { key, .. } => {
            Some(CoreInput::Published { key, outcome: Outcome::Succeeded })
        }
        CoreEffect::CloseLog(key) | CoreEffect::ResendLog(key) => {
            Some(CoreInput::LogSealed { key })
        }
        _ => None,
    }
}

#[derive(Debug, Clone)]
enum RandomAction {
    /// Deliver the set with this index, even if it is stale or a duplicate.
    Deliver(usize),
    /// Execute the pending effect with this index; `false` makes it fail.
    CarryOut(usize, bool),
    /// A worker exits on its own.
    End(u32),
    /// A worker leaves a process that cannot be killed.
    Wedge(u32),
    Seal(u32),
}

fn moves() -> impl Strategy<Value = Vec<RandomAction>> {
    let one = prop_oneof![
        4 => (0usize..12).prop_map(RandomAction::Deliver),
        6 => (0usize..8, any::<bool>()).prop_map(|(n, ok)| RandomAction::CarryOut(n, ok)),
        1 => (0u32..4).prop_map(RandomAction::End),
        1 => (0u32..4).prop_map(RandomAction::Wedge),
        1 => (0u32..4).prop_map(RandomAction::Seal),
    ];
    proptest::collection::vec(one, 0..80)
}

/// Generates sets as a leader might send them: workers appear, get tombstones and are dropped.
fn sets() -> impl Strategy<Value = Vec<DesiredSet>> {
    let after = proptest::option::of((0u32..5).prop_map(key));
    let worker = (0u32..4, any::<bool>(), after).prop_map(|(n, go, after)| DesiredWorker {
        may_start: go,
        predecessor: after,
        ..wanted(n)
    });
    let one = (
        proptest::collection::vec(worker, 0..4),
        proptest::collection::vec((0u32..4).prop_map(|n| stop(n, 5)), 0..2),
    );
    proptest::collection::vec(one, 1..12).prop_map(|all| {
        let with_index = |(n, (workers, tombstones)): (usize, (Vec<_>, Vec<_>))| {
            let mut set = set(n as u64 + 1, &workers);
            set.tombstones = tombstones;
            set
        };
        all.into_iter().enumerate().map(with_index).collect()
    })
}

proptest! {
    #[test]
    fn f28_agent_core_invariants_hold_for_any_input_order(sets in sets(), moves in moves()) {
        let mut core = AgentCore::new(DesiredSetVersion::default());
        let mut pending: Vec<CoreEffect> = Vec::new();
        let mut seen = DesiredSetVersion::default();
        let mut named_to_stop: Vec<WorkerKey> = Vec::new();
        let mut starts: BTreeMap<WorkerKey, u32> = BTreeMap::new();
        let mut told: BTreeMap<WorkerKey, WorkerStatus> = BTreeMap::new();
        let mut after: BTreeMap<WorkerKey, Option<WorkerKey>> = BTreeMap::new();
        for one in moves {
            let input = match one {
                RandomAction::Deliver(n) => {
                    let set = sets[n % sets.len()].clone();
                    if set.version >= seen {
                        seen = set.version;
                        named_to_stop.extend(set.tombstones.iter().map(|stop| stop.key.clone()));
                        after.extend(set.workers.iter().map(|w| (w.key.clone(), w.predecessor.clone())));
                    }
                    CoreInput::Desired(set)
                }
                RandomAction::CarryOut(n, ok) if n < pending.len() => {
                    let effect = pending.remove(n);
                    match answer(&effect, !ok) {
                        Some(input) => input,
                        None => continue,
                    }
                }
                RandomAction::CarryOut(..) => continue,
                RandomAction::End(n) => CoreInput::Ended { key: key(n) },
                RandomAction::Wedge(n) => CoreInput::Wedged { key: key(n) },
                RandomAction::Seal(n) => CoreInput::LogSealed { key: key(n) },
            };
            for effect in core.step(input) {
                match &effect {
                    CoreEffect::Stop { key, .. } | CoreEffect::CancelPrepare(key) | CoreEffect::ExpeditePublish(key) => {
                        prop_assert!(named_to_stop.contains(key), "stopped unnamed: {key}");
                    }
                    CoreEffect::Start(key) => {
                        *starts.entry(key.clone()).or_default() += 1;
                        prop_assert!(starts[key] == 1, "{key} was started twice");
                        let before = after.get(key).and_then(Option::as_ref);
                        let before = before.and_then(|before| core.status(before));
                        prop_assert!(
                            before.is_none_or(|before| before.phase == ReportedPhase::Released),
                            "{key} was started in the room of another"
                        );
                    }
                    CoreEffect::Report { key, status } => {
                        if let Some(before) = told.get(key) {
                            prop_assert!(before.phase <= status.phase, "{key} went back");
                            prop_assert!(before.outcome.is_none() || before.outcome == status.outcome);
                        }
                        told.insert(key.clone(), status.clone());
                    }
                    CoreEffect::Remove(key) => {
                        let last = told.remove(key);
                        prop_assert!(last.is_some_and(|last| last.phase == ReportedPhase::Released));
                        prop_assert!(core.status(key).is_none());
                        // The worker is forgotten; a set that lists it again begins a new
                        // lifecycle.
                        starts.remove(key);
                    }
                    _ => {}
                }
                pending.push(effect);
            }
            prop_assert_eq!(core.applied_version(), seen);
        }
    }
}
