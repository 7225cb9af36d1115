//! Checks that all peers apply the same history, with identical results and state for each log
//! entry.

use std::collections::{BTreeMap, BTreeSet};

use runyard_consensus::PeerId;
use runyard_state::{ApplyResult, CommandError, CommandReply, EventKind, State};
use runyard_types::{Digest, NodeName, ProjectName, RunName, Uid};

use crate::agent::SimAgent;
use crate::checkpoints::FinalCheckpoints;
use crate::clock::RATE_OFF_MAX;
use crate::deployments::ServingEligibility;
use crate::replace::is_relief;
use crate::secrets::SecretHistory;
use crate::state_machine::{AppliedEntry, first_state};
use crate::summary::SimSummary;
use crate::{aliases, invariants, sweeps};

/// Number of recent states kept for comparison with lagging peers.
const STATES: usize = 500;

/// Returns whether the run submitted with key `uid` is in the state or its archive.
pub(crate) fn has_run(state: &State, uid: Uid, name: &RunName) -> bool {
    let project = ProjectName::default_project();
    state.run(&project, name).is_some_and(|run| run.uid == uid) || state.is_archived(&project, name)
}

#[derive(Debug)]
pub(crate) struct AppliedHistory {
    /// The newest state applied by any peer, and its index.
    newest: (u64, State),
    /// Recent states, by index.
    states: BTreeMap<u64, State>,
    applied: BTreeMap<u64, Vec<ApplyResult>>,
    /// The run created by each idempotency key.
    made: BTreeMap<Uid, RunName>,
    /// Orphaned workers that an operator or the cluster has asked to stop.
    pub(crate) given_up: BTreeSet<(NodeName, String)>,
    /// Coordinators that the leader has removed since the last check, each with its replacement.
    pub(crate) relieved: Vec<(u64, Option<u64>)>,
    /// The checkpoints that attempts had saved when they ended.
    pub(crate) ended: FinalCheckpoints,
    /// Replies to applied commands, by idempotency key.
    answers: BTreeMap<Digest, CommandReply>,
    rights: ServingEligibility,
    pub(crate) secrets: SecretHistory,
}

impl Default for AppliedHistory {
    fn default() -> Self {
        let (states, applied, made) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let (given_up, relieved, ended) =
            (BTreeSet::new(), Vec::new(), FinalCheckpoints::default());
        let (newest, rights, secrets) =
            ((0, first_state()), ServingEligibility::default(), SecretHistory::default());
        let answers = BTreeMap::new();
        Self { newest, states, applied, made, given_up, relieved, ended, answers, rights, secrets }
    }
}

impl AppliedHistory {
    pub(crate) fn index(&self) -> u64 {
        self.newest.0
    }

    pub(crate) fn state(&self) -> &State {
        &self.newest.1
    }

    /// Resets the history to the state of a re-bootstrapped cluster, discarding anything that the
    /// cluster lost.
    pub(crate) fn rebootstrap(&mut self, index: u64, state: State) {
        self.made.retain(|uid, run| has_run(&state, *uid, run));
        self.answers.retain(|key, _| state.has_cached_reply(key));
        self.states.clear();
        self.applied.clear();
        self.ended = FinalCheckpoints::default();
        (self.rights, self.secrets) =
            (ServingEligibility::of(&state), SecretHistory::of(index, &state));
        self.states.insert(index, state.clone());
        self.newest = (index, state);
    }

    /// Records an entry that a peer applied. If another peer applied it first, checks that the
    /// results match.
    pub(crate) fn add(
        &mut self,
        record: AppliedEntry,
        now: u64,
        hosts: &BTreeMap<NodeName, SimAgent>,
        summary: &mut SimSummary,
    ) -> Result<(), String> {
        let AppliedEntry { index, applied, moves, keys, state } = record;
        if index <= self.newest.0 {
            return match self.applied.get(&index) {
                Some(known) if *known == applied => Ok(()),
                Some(known) => {
                    Err(format!("entry {index} gave {applied:?} here and {known:?} elsewhere"))
                }
                None => Err(format!("entry {index} is applied here, and was none elsewhere")),
            };
        }
        invariants::check_succession(&self.newest.1, &state)?;
        aliases::check_moves(&self.newest.1, &moves, &state, &self.rights)?;
        self.rights.check_moves(&self.newest.1, &moves, &state, summary)?;
        self.secrets.check_entry(index, (&self.newest.1, &state), &moves, &applied)?;
        sweeps::check_entry((&self.newest.1, &state), &applied, hosts, &mut summary.research)?;
        if state.clock.elapsed.0 * 1_000 > (now + 1_000) * (1_000 + RATE_OFF_MAX) {
            return Err(format!("after {now} ms the state's clock is at {}", state.clock.elapsed));
        }
        for (one, key) in applied.iter().zip(keys) {
            key.map_or(Ok(()), |key| self.check_once(key, one, summary))?;
            invariants::check_touched(&state, hosts, one)?;
            self.count(&state, one, summary)?;
        }
        if state.archives != self.newest.1.archives {
            summary.archived += (self.newest.1.runs.size() - state.runs.size()) as u64;
        }
        self.applied.insert(index, applied);
        self.states.insert(index, state.clone());
        if self.states.len() > STATES {
            self.states.pop_first();
        }
        self.newest = (index, state);
        Ok(())
    }

    /// Checks idempotency: a repeated command has no effect and gets the same reply.
    fn check_once(
        &mut self,
        key: Digest,
        one: &ApplyResult,
        summary: &mut SimSummary,
    ) -> Result<(), String> {
        let Some(first) = self.answers.get(&key) else {
            self.answers.extend(one.outcome.iter().map(|reply| (key, reply.clone())));
            return Ok(());
        };
        summary.answered_again += 1;
        match one.outcome.as_ref() == Ok(first) && one.events.is_empty() {
            true => Ok(()),
            false => Err(format!("a change was answered {first:?}, and again it gave {one:?}")),
        }
    }

    fn count(
        &mut self,
        state: &State,
        one: &ApplyResult,
        summary: &mut SimSummary,
    ) -> Result<(), String> {
        if let Err(CommandError::Precondition { what }) = &one.outcome {
            summary.never_served += u64::from(what.contains("it never served"));
        }
        for event in &one.events {
            match &event.kind {
                EventKind::RunSubmitted { run, .. } => {
                    summary.runs += 1;
                    let entity = event.project.as_ref().and_then(|project| state.run(project, run));
                    let Some(uid) = entity.map(|run| run.uid) else { continue };
                    if let Some(first) = self.made.insert(uid, run.clone()) {
                        return Err(format!("one key made two runs, {first} and {run}"));
                    }
                }
                // Do not count the raise from a new cluster's initial version to that of its first
                // binary.
                EventKind::VersionRaised { from, .. } if *from > 1 => summary.finalized += 1,
                EventKind::OrphanStopping { node, worker, .. } => {
                    self.given_up.insert((node.clone(), worker.clone()));
                }
                EventKind::PeerRemoved { peer, principal } if is_relief(principal) => {
                    let known = state.peers.get(peer).and_then(|peer| peer.replacement.as_ref());
                    self.relieved.push((*peer, known.and_then(|known| known.by)));
                }
                EventKind::AliasMoved { by, .. } if by.starts_with("gate") => summary.promoted += 1,
                EventKind::AliasMoved { by, .. } if by.starts_with(aliases::PERSON) => {
                    summary.overridden += 1;
                }
                EventKind::AliasMoved { .. } => summary.moved_back += 1,
                EventKind::RolledBack { by, .. } if by.contains("gateway") => summary.latched += 1,
                EventKind::TaskFinished { reason, .. }
                    if reason.contains("the operator role is required") =>
                {
                    summary.not_deployed += 1;
                }
                EventKind::SecretSet { revision: 2.., .. } => summary.secrets_replaced += 1,
                EventKind::SecretRemoved { .. } => summary.secrets_removed += 1,
                EventKind::AttemptKept { .. } => summary.kept += 1,
                EventKind::AttemptPreempted { .. } => summary.preempted += 1,
                EventKind::MaintenancePlanned { .. } => summary.maintained += 1,
                EventKind::AttemptPlaced { from, .. } if !from.is_empty() => summary.resumed += 1,
                EventKind::AttemptFinished { attempt, task, reason, .. } => {
                    summary.lost += u64::from(reason.contains(" was lost: no heartbeat"));
                    self.ended.note(state, task, attempt);
                }
                EventKind::AttemptStopping { reason, .. } if reason.starts_with("given back") => {
                    summary.given_back += 1;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks that a peer's state equals the state of other peers at the same index.
    pub(crate) fn check_state(&self, id: PeerId, index: u64, state: &State) -> Result<(), String> {
        match self.states.get(&index) {
            Some(known) if known != state => {
                Err(format!("the state at {index} is another at coordinator {id}"))
            }
            _ if index > self.newest.0 => {
                Err(format!("coordinator {id} is ahead of all that was applied"))
            }
            _ => Ok(()),
        }
    }
}
