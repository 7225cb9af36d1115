//! Checks that all peers apply the same history, with identical results and state for each log
//! entry.

use std::collections::{BTreeMap, BTreeSet};

use runyard_consensus::PeerId;
use runyard_leader::forks::is_fork_task;
use runyard_state::{ApplyResult, Command, CommandError, CommandReply, EventKind, State};
use runyard_types::{Digest, NodeName, ProjectName, RunName, Uid};

use crate::agent::SimAgent;
use crate::checkpoints::FinalCheckpoints;
use crate::clock::RATE_OFF_MAX;
use crate::oracle::ReleaseOracle;
use crate::releases::ADMIN;
use crate::releases::repository::SimRepository;
use crate::replace::is_relief;
use crate::secrets::SecretHistory;
use crate::state_machine::{AppliedCommand, AppliedEntry, first_state};
use crate::summary::{ReleaseCounts, SimSummary};
use crate::{invariants, secrets, sweeps};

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
    /// The oracle after each entry, because a recovery may return to any of them. Indexes increase
    /// across recoveries.
    oracles: BTreeMap<u64, ReleaseOracle>,
    pub(crate) secrets: SecretHistory,
}

impl Default for AppliedHistory {
    fn default() -> Self {
        Self {
            newest: (0, first_state()),
            states: BTreeMap::new(),
            applied: BTreeMap::new(),
            made: BTreeMap::new(),
            given_up: BTreeSet::new(),
            relieved: Vec::new(),
            ended: FinalCheckpoints::default(),
            answers: BTreeMap::new(),
            oracles: BTreeMap::new(),
            secrets: SecretHistory::default(),
        }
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
        self.secrets = SecretHistory::of(index, &state);
        self.states.insert(index, state.clone());
        self.newest = (index, state);
    }

    fn oracle_at(&self, index: u64) -> ReleaseOracle {
        self.oracles
            .range(..=index)
            .next_back()
            .map(|(_, oracle)| oracle.clone())
            .unwrap_or_default()
    }

    /// Makes the oracle continue at `generation` from the state at `index`. `replayed` are the
    /// entries that led a recovered peer there, of which the last may never have been committed.
    pub(crate) fn rewind_oracle(
        &mut self,
        generation: u64,
        index: u64,
        replayed: &[AppliedEntry],
        repository: &SimRepository,
    ) -> Result<(), String> {
        let mut oracle = self.oracle_at(replayed.first().map_or(index, |first| first.index - 1));
        for command in replayed.iter().flat_map(AppliedEntry::accepted) {
            oracle.check(command, repository, &mut ReleaseCounts::default())?;
        }
        self.oracles.insert(generation, oracle);
        Ok(())
    }

    /// Records an entry that a peer applied. If another peer applied it first, checks that the
    /// results match.
    pub(crate) fn add(
        &mut self,
        record: AppliedEntry,
        now: u64,
        hosts: &BTreeMap<NodeName, SimAgent>,
        repository: &SimRepository,
        summary: &mut SimSummary,
    ) -> Result<(), String> {
        let index = record.index;
        let applied = Vec::from_iter(record.commands.iter().map(|applied| applied.result.clone()));
        if index <= self.newest.0 {
            return match self.applied.get(&index) {
                Some(known) if *known == applied => Ok(()),
                Some(known) => {
                    Err(format!("entry {index} gave {applied:?} here and {known:?} elsewhere"))
                }
                None => Err(format!("entry {index} is applied here, and was none elsewhere")),
            };
        }
        invariants::check_succession(&self.newest.1, &record.state)?;

        let mut oracle = self.oracle_at(index);
        for command in record.accepted() {
            oracle.check(command, repository, &mut summary.releases)?;
        }
        self.oracles.insert(index, oracle);

        let changes = record.accepted().map(|applied| applied.change());
        let moves = Vec::from_iter(changes.filter(|change| secrets::may_change(change)).cloned());
        let AppliedEntry { commands, state, .. } = record;
        self.secrets.check_entry(index, (&self.newest.1, &state), &moves, &applied)?;
        sweeps::check_entry((&self.newest.1, &state), &applied, &mut summary.research)?;
        if state.clock.elapsed.0 * 1_000 > (now + 1_000) * (1_000 + RATE_OFF_MAX) {
            return Err(format!("after {now} ms the state's clock is at {}", state.clock.elapsed));
        }
        for AppliedCommand { command, result, .. } in &commands {
            summary.commands.count(command, result.outcome.is_ok());
            if let Command::Once(once) = command {
                self.check_once(once.key, result, summary)?;
            }
            invariants::check_touched(&state, hosts, result)?;
            self.count(&state, result, summary)?;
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
                    self.relieved.push((*peer, known.and_then(|known| known.new_peer)));
                }
                EventKind::AliasMoved { by, .. } if by.starts_with("gate") => summary.promoted += 1,
                EventKind::AliasMoved { by, .. } if by.starts_with(ADMIN) => {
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
                EventKind::TriggerFired { .. } => summary.releases.count("started by new data"),
                EventKind::NodeLiveness { node, is_gone: true, .. } => {
                    if state.nodes.get(node).is_some_and(|node| node.ends_at.is_none()) {
                        return Err(format!("{node} is called gone, but is a permanent host"));
                    }
                    summary.gone += 1;
                }
                EventKind::AttemptStopping { task, reason, .. }
                    if reason.ends_with("reach its end time") =>
                {
                    if state.stage_checkpoint_config(task).is_none() {
                        return Err(format!("{task} saves no checkpoints, but {reason}"));
                    }
                    summary.evicted_before_end += 1;
                }
                EventKind::AttemptKept { .. } => summary.kept += 1,
                EventKind::AttemptPreempted { .. } => summary.preempted += 1,
                EventKind::MaintenancePlanned { .. } => summary.maintained += 1,
                EventKind::AttemptPlaced { task, from, .. } => {
                    summary.resumed += u64::from(!from.is_empty());
                    if is_fork_task(state, task) {
                        summary.releases.count("fork's task placed");
                    }
                }
                EventKind::AttemptFinished { attempt, task, reason, .. } => {
                    summary.lost += u64::from(reason.contains(" was lost: no heartbeat"));
                    self.ended.note(state, task, attempt);
                }
                EventKind::AttemptStopping { reason, .. }
                    if reason.starts_with("requeued") || reason.starts_with("given back") =>
                {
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
