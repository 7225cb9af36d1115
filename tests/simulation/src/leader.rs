//! A simulated leader's sessions with its agents. The real code in [`runyard_leader`] makes the
//! decisions; this module feeds it incoming messages and proposes or sends the results.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use runyard_blobs::StoreError;
use runyard_blobs::tree::{CountedTree, Overlay};
use runyard_consensus::FatalError;
use runyard_leader as leader;
use runyard_leader::{IngestedReports, LeaderSoftState, PushState};
use runyard_proto::agent::{Hello, Report, SealRequest, WorkerReport};
use runyard_state::entity::Node;
use runyard_state::{Command, SealChannel, SealSegment, State};
use runyard_types::{Digest, NodeName, ProjectName, WorkerKey};
use tokio::sync::mpsc;

use crate::server::{ProposalContinuation, SimServer, StepContext};
use crate::wire::{ToAgent, ToServer};

/// Interval for resending desired sets, which the simulated network may drop. Real sessions lose no
/// messages without ending.
const RESEND_INTERVAL_MS: u64 = 3_000;
/// A worker missing from the hello is considered lost after the session has lasted this long.
const LOST_MS: u64 = 5_000;
/// How long store lookups keep failing for a given subset of trees.
const UNSURE_MS: u64 = 10_000;

/// State that exists only on the leader, for the duration of its term. Times are on its monotonic
/// clock.
#[derive(Debug)]
pub(crate) struct SimLeader {
    pub(crate) term: u64,
    /// When the last entry was proposed.
    pub(crate) last_entry: u64,
    pub(crate) live: LeaderSoftState,
    since: u64,
    /// Time elapsed since `since`; the clock that `live` uses.
    age: Arc<AtomicU64>,
    sessions: BTreeMap<NodeName, SimSession>,
    /// For each node, the newest session whose hello was received.
    greeted: BTreeMap<NodeName, u64>,
    /// Whether an archive segment of finished runs is being written.
    pub(crate) is_archiving: bool,
}

#[derive(Debug)]
struct SimSession {
    /// `number` is the agent's session counter; `id` is the leader's session ID.
    number: u64,
    id: u64,
    pushed: PushState,
    /// When the full desired set is next resent.
    again: u64,
    /// Index of the state from which the desired set was last built.
    made_at: Option<u64>,
    /// Finished workers with incomplete logs that the hello did not list. `since` is when the hello
    /// was received.
    lost: BTreeSet<WorkerKey>,
    since: u64,
}

impl SimLeader {
    pub(crate) fn new(term: u64, now: u64) -> Self {
        let age = Arc::new(AtomicU64::new(0));
        let clock = Arc::clone(&age);
        Self {
            term,
            last_entry: now,
            live: LeaderSoftState::with_clock(move || clock.load(Ordering::Relaxed)),
            since: now,
            age,
            sessions: BTreeMap::new(),
            greeted: BTreeMap::new(),
            is_archiving: false,
        }
    }

    /// Advances the leader's clock to `now`.
    pub(crate) fn set_clock(&self, now: u64) {
        self.age.store(now - self.since, Ordering::Relaxed);
    }
}

impl leader::LeaderContext for SimLeader {
    fn soft_state(&self) -> &LeaderSoftState {
        &self.live
    }

    /// Simulates a store in which some trees are missing and some lookups fail temporarily.
    fn has_tree(&self, _: &ProjectName, root: Digest) -> Result<bool, StoreError> {
        let [first, second, ..] = root.as_bytes();
        let turn = self.age.load(Ordering::Relaxed) / UNSURE_MS;
        if u64::from(*first) == turn % 256 {
            let source = io::ErrorKind::TimedOut.into();
            return Err(StoreError::Io { operation: "read", path: "/store".into(), source });
        }
        Ok(*second >= 4)
    }

    fn merge_trees(&self, _: &ProjectName, roots: &[Digest]) -> Result<Digest, Arc<StoreError>> {
        let all: Vec<u8> = roots.iter().flat_map(|root| *root.as_bytes()).collect();
        Ok(Digest::of(&all))
    }

    fn overlay_trees(
        &self,
        project: &ProjectName,
        roots: &[(String, Digest)],
    ) -> Result<Overlay<Digest>, Arc<StoreError>> {
        let tree =
            self.merge_trees(project, &Vec::from_iter(roots.iter().map(|(_, root)| *root)))?;
        let counted = |files| CountedTree { tree, bytes: files, files };
        Ok(Overlay { union: counted(1), hidden: counted(0), hidden_paths: Vec::new() })
    }
}

impl SimServer {
    /// Handles a message from a node.
    pub(crate) fn hear(
        &mut self,
        turn: &mut StepContext<'_>,
        from: &NodeName,
        message: ToServer,
    ) -> Result<(), FatalError> {
        let Some(leader) = &self.leader else { return Ok(()) };
        let session = leader.sessions.get(from);
        match message {
            ToServer::Hello(hello) => self.greet(turn, from, *hello)?,
            ToServer::Closed(number) => {
                if let Some(session) = session.filter(|session| session.number == number) {
                    leader.live.close_session(from, session.id);
                }
            }
            ToServer::Report(number, report) => match session {
                Some(session) if session.number > number => return Ok(()),
                Some(session)
                    if session.number == number
                        && leader.live.record_heartbeat(from, session.id) =>
                {
                    self.note(turn, from, report)?;
                }
                _ if self.is_opening_session(from, number) => {}
                _ => turn.out.agents.push((from.clone(), ToAgent::Reconnect)),
            },
            ToServer::Beat { session, sent } => {
                self.ask_for(turn, from.clone(), session, sent)?;
            }
            ToServer::Seal { life, worker, request } => {
                self.seal(turn, from, life, worker, &request)?;
            }
            ToServer::Secrets(worker) => self.ask_for_secrets(turn, from.clone(), worker)?,
        }
        self.push_sets(turn);
        Ok(())
    }

    fn greet(
        &mut self,
        turn: &mut StepContext<'_>,
        node: &NodeName,
        hello: Hello,
    ) -> Result<(), FatalError> {
        let (view, generation) = (self.view(), self.peer.identity().generation);
        let greeted = self.leader.as_ref().and_then(|leader| leader.greeted.get(node));
        let known = view.state.nodes.get(node).map(|known| known.session_counter);
        // Only one hello may open a session, even if a duplicate arrives in a later term.
        if greeted.is_some_and(|newest| *newest >= hello.session_counter)
            || known == Some(hello.session_counter)
        {
            return Ok(());
        }
        let admitted = leader::check_may_open_session(node, &hello, generation, view.index);
        let command =
            admitted.and_then(|()| leader::node_hello(&view.state, node.clone(), &hello, None));
        let Ok(command) = command else {
            // A deposed leader that does not know it yet is behind what the node has already
            // applied.
            turn.out.agents.push((node.clone(), ToAgent::Elsewhere(None)));
            return Ok(());
        };
        if let Some(leader) = &mut self.leader {
            leader.greeted.insert(node.clone(), hello.session_counter);
        }
        let after = ProposalContinuation::Hello { node: node.clone(), hello: Box::new(hello) };
        self.propose(turn, vec![Command::NodeHello(Box::new(command))], after)
    }

    /// Opens the node's session on this leader once its hello is committed.
    pub(crate) fn welcome(
        &mut self,
        turn: &mut StepContext<'_>,
        node: NodeName,
        hello: Hello,
    ) -> Result<(), FatalError> {
        let (view, now) = (self.view(), turn.now);
        let Some(leader) = &mut self.leader else { return Ok(()) };
        let number = hello.session_counter;
        if leader.sessions.get(&node).is_some_and(|session| session.number > number) {
            return Ok(());
        }
        // The channel is unused: messages go over the simulated network.
        let id = leader.live.open_session(&node, mpsc::channel(1).0, &hello);
        let known = |report: &WorkerReport| {
            WorkerKey::parse(&ProjectName::new(&report.project).ok()?, &report.key).ok()
        };
        let has: BTreeSet<WorkerKey> = hello.workers.iter().filter_map(known).collect();
        let session = SimSession {
            number,
            id,
            pushed: PushState::default(),
            again: now + RESEND_INTERVAL_MS,
            made_at: None,
            lost: leader::workers_with_lost_logs(&view.state, &node, &has),
            since: now,
        };
        leader.sessions.insert(node.clone(), session);
        leader.live.clear_orphans(&node);
        self.take_in(turn, &node, hello.workers)?;
        self.tell_orphans(turn, &node)?;
        self.push_sets(turn);
        Ok(())
    }

    /// Confirms a heartbeat once a quorum has confirmed leadership, unless the node is lost or has
    /// another session.
    pub(crate) fn confirm(
        &mut self,
        turn: &mut StepContext<'_>,
        node: NodeName,
        number: u64,
        sent: u64,
    ) {
        let view = self.view();
        let Some(leader) = &self.leader else { return };
        let session = leader.sessions.get(&node).filter(|session| session.number == number);
        let Some(session) = session else { return };
        let answer = match leader.live.record_confirmed_heartbeat(&view.state, &node, session.id) {
            true => ToAgent::Confirmed { session: number, sent },
            false => ToAgent::Reconnect,
        };
        turn.out.agents.push((node, answer));
    }

    fn seal(
        &mut self,
        turn: &mut StepContext<'_>,
        node: &NodeName,
        life: u64,
        worker: WorkerKey,
        request: &SealRequest,
    ) -> Result<(), FatalError> {
        let view = self.view();
        let (channel, last) = (SealChannel::Log, request.last);
        match leader::check_seal_request(&view.state, node, &worker, channel, request) {
            Ok(ControlFlow::Continue(_)) => {
                let (from, to) = (request.from, request.to);
                let seal = SealSegment {
                    node: node.clone(),
                    worker: worker.clone(),
                    channel,
                    from,
                    to,
                    manifest: (to > from).then(|| Digest::of(&to.to_le_bytes())),
                    complete: last,
                };
                let after = ProposalContinuation::Seal { node: node.clone(), life, worker, last };
                self.propose(turn, vec![Command::Seal(seal)], after)
            }
            Ok(ControlFlow::Break(to)) => {
                if view.state.worker(&worker).is_some() {
                    self.say_sealed(turn, node.clone(), life, worker, last);
                } else {
                    let sealed = ToAgent::Sealed { life, worker, to, complete: last };
                    turn.out.agents.push((node.clone(), sealed));
                }
                Ok(())
            }
            // The worker is unknown or belongs to another node; the agent will retry.
            Err(_) => Ok(()),
        }
    }

    /// Reports to the agent how far a log is sealed. `last` means that the agent marked this
    /// segment as final; an earlier incarnation of the worker may have ended the log elsewhere.
    pub(crate) fn say_sealed(
        &self,
        turn: &mut StepContext<'_>,
        node: NodeName,
        life: u64,
        worker: WorkerKey,
        last: bool,
    ) {
        if let Some((_, known)) = self.state().worker(&worker) {
            let (to, complete) = (known.log.sealed_to, last && known.log.complete);
            turn.out.agents.push((node, ToAgent::Sealed { life, worker, to, complete }));
        }
    }

    fn note(
        &mut self,
        turn: &mut StepContext<'_>,
        node: &NodeName,
        report: Report,
    ) -> Result<(), FatalError> {
        if let Some(leader) = &self.leader {
            leader::record_revision_reports(&leader.live, node, report.revisions);
        }
        self.take_in(turn, node, report.workers)?;
        let view = self.view();
        if let Some(leader) = &self.leader {
            leader::record_orphans(&leader.live, &view.state, node, &report.orphans);
        }
        self.tell_orphans(turn, node)
    }

    pub(crate) fn take_in(
        &mut self,
        turn: &mut StepContext<'_>,
        node: &NodeName,
        reports: Vec<WorkerReport>,
    ) -> Result<(), FatalError> {
        let view = self.view();
        let Some(leader) = &self.leader else { return Ok(()) };
        let IngestedReports { commands, finished, .. } =
            leader::ingest_reports(leader, &view, node, reports);
        self.propose(turn, commands, ProposalContinuation::Report { node: node.clone(), finished })
    }

    /// Proposes the node's set of orphaned workers if it differs from the one in the state.
    pub(crate) fn tell_orphans(
        &mut self,
        turn: &mut StepContext<'_>,
        node: &NodeName,
    ) -> Result<(), FatalError> {
        let view = self.view();
        let Some(leader) = &self.leader else { return Ok(()) };
        let news = leader::set_orphans_command(&leader.live, &view.state, node);
        self.propose(turn, news.into_iter().collect(), ProposalContinuation::Nothing)
    }

    /// Sends each node its desired set if the set has changed or a resend is due.
    pub(crate) fn push_sets(&mut self, turn: &mut StepContext<'_>) {
        let (view, generation) = (self.view(), self.peer.identity().generation);
        let Some(leader) = &mut self.leader else { return };
        let (now, age) = (turn.now, leader.age.load(Ordering::Relaxed));
        for (name, session) in &mut leader.sessions {
            if now >= session.again {
                session.again = now + RESEND_INTERVAL_MS;
                (session.pushed, session.made_at) = (PushState::default(), None);
            }
            if session.made_at.replace(view.index) == Some(view.index)
                && session.pushed.recheck_at_ms.is_none()
                && serves(&view.state, name)
            {
                continue;
            }
            if let Some(set) =
                session.pushed.next_update(&leader.live, &view, generation, name, age, || None)
            {
                turn.out.agents.push((name.clone(), ToAgent::Desired(session.number, set)));
            }
        }
    }

    /// Closes the logs of workers that their agents no longer have.
    pub(crate) fn close_lost_logs(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        let view = self.view();
        let Some(leader) = &mut self.leader else { return Ok(()) };
        let mut commands = Vec::new();
        for (name, session) in &mut leader.sessions {
            if session.lost.is_empty() || turn.now < session.since + LOST_MS {
                continue;
            }
            for worker in leader::closable_lost_logs(&view.state, &mut session.lost) {
                let Some((_, known)) = view.state.worker(&worker) else { continue };
                let to = known.log.sealed_to;
                let (node, channel) = (name.clone(), SealChannel::Log);
                let seal = SealSegment {
                    node,
                    worker,
                    channel,
                    from: to,
                    to,
                    manifest: None,
                    complete: true,
                };
                commands.push(Command::Seal(seal));
            }
        }
        self.propose(turn, commands, ProposalContinuation::Nothing)
    }
}

/// Returns whether the node's desired set includes deployments. Such a set is rebuilt on every
/// request, which the real leader makes only when the state has changed.
fn serves(state: &State, name: &NodeName) -> bool {
    let is_replica = |key: &WorkerKey| key.attempt.task.run().is_none();
    let has_part =
        |node: &Arc<Node>| !node.gateway.is_empty() || node.workers.iter().any(is_replica);
    !state.deployments.is_empty() && state.nodes.get(name).is_some_and(has_part)
}
