//! Simulated operators, who add and remove coordinators one at a time and maintain nodes.

use std::collections::BTreeSet;

use runyard_consensus::sim::SimDisk;
use runyard_consensus::{MembershipChange, PeerId, RaftInput};
use runyard_state::entity::{Eligibility, Node, NodeSelector};
use runyard_state::{
    CancelMaintenance, Command, DrainNode, PlanMaintenance, RemovePeer, SetEligibility, State,
    TaintNode,
};
use runyard_types::{DurationMs, Taint, TimestampMs};

use crate::coordinator_host::CoordinatorHost;
use crate::network::SimEndpoint;
use crate::random::SimRng;
use crate::releases::{approvers, interventions};
use crate::server::{self, ProposalContinuation};
use crate::world::{SimEvent, World, leads};

/// Maximum cluster size.
const MEMBERS_MAX: usize = 6;
/// Maximum number of coordinators in a history. Their network endpoints are never reused.
pub(crate) const SEATS_MAX: usize = SimEndpoint::PEERS;

impl World {
    /// Runs one operator step. A membership change is retried until it completes.
    pub(crate) fn operate(&mut self) -> Result<(), String> {
        let wait = self.random.between(2_000, 40_000);
        self.after(wait, SimEvent::Operate);
        if self.goal.is_some_and(|goal| self.is_reached(goal)) {
            self.goal = None;
        }
        self.finish_upgrade();
        self.stop_orphans()?;
        self.tend_nodes()?;
        self.move_alias()?;
        self.save_backup()?;
        if self.goal.is_none() {
            self.replace()?;
        }
        if self.goal.is_none() {
            self.goal = self.lost_member();
        }
        if self.goal.is_none() && self.faults && (self.is_small() || self.random.chance(200)) {
            self.goal = self.next_goal()?;
        }
        let Some(change) = self.goal else { return Ok(()) };
        let Some(leader) = self.seats.iter().position(leads) else { return Ok(()) };
        if let MembershipChange::Remove(id) = change {
            let is_leader = id == self.seats[leader].id;
            if is_leader && self.laws.voters() > 1 {
                return self.serve(leader, |server, turn| {
                    server.step(turn, RaftInput::TransferLeadership)
                });
            }
            let remove = RemovePeer { peer: id.0, principal: "ops".to_owned() };
            self.serve(leader, |server, turn| {
                server.propose(
                    turn,
                    vec![Command::RemovePeer(remove)],
                    ProposalContinuation::Nothing,
                )
            })?;
            // The only voter can leave only once there is another voter.
            if is_leader {
                return Ok(());
            }
        }
        self.serve(leader, |server, turn| server.change(turn, change))
    }

    /// Occasionally drains a node or reopens one. All nodes are reopened once faults stop.
    fn tend_nodes(&mut self) -> Result<(), String> {
        let nodes: Vec<_> = self.history.state().nodes.values().cloned().collect();
        let Some(leader) = self.seats.iter().position(leads) else { return Ok(()) };
        let mut commands = Vec::new();
        for Node { name, eligibility, .. } in nodes.iter().map(|node| &**node) {
            let (node, reason, principal) = (name.clone(), String::new(), "ops".to_owned());
            let is_open = *eligibility == Eligibility::Open;
            if is_open && self.faults && self.random.chance(40) {
                let patience = self.random.chance(500).then_some(DurationMs(60_000));
                let drain = DrainNode { node, timeout: patience, reason, principal };
                commands.push(Command::DrainNode(drain));
                self.summary.drained += 1;
            } else if !is_open && (!self.faults || self.random.chance(300)) {
                let eligibility = Eligibility::Open;
                let open = SetEligibility { node, eligibility, reason, principal };
                commands.push(Command::SetEligibility(open));
            }
        }
        match self.faults {
            true => commands.extend(plan(self.history.state(), &mut self.random)),
            false => commands.extend(unplan(self.history.state())),
        }
        // Clusters at an older state version do not support some of these commands.
        commands.retain(|command| self.history.state().check_version_allows(command).is_ok());
        self.serve(leader, |server, turn| {
            server.propose(turn, commands, ProposalContinuation::Nothing)
        })
    }

    /// Occasionally overrides the gates by moving the alias manually. After the last
    /// fault, answers open approval requests instead.
    fn move_alias(&mut self) -> Result<(), String> {
        let Some(leader) = self.seats.iter().position(leads) else { return Ok(()) };
        let command = interventions::move_alias(self.history.state(), &mut self.random)
            .map(Command::SetAlias);
        let command = command.filter(|_| self.faults && self.random.chance(300));
        // A move back pins the alias, so a gate may wait even in a history without approvers.
        let answer = || approvers::answer(self.history.state(), &mut self.random.clone());
        let Some(command) = (if self.faults { command } else { answer() }) else { return Ok(()) };
        self.serve(leader, |server, turn| {
            server.propose(turn, vec![command], ProposalContinuation::Nothing)
        })
    }

    fn next_goal(&mut self) -> Result<Option<MembershipChange>, String> {
        let members: Vec<PeerId> =
            self.seats.iter().map(|seat| seat.id).filter(|id| self.laws.has(*id)).collect();
        // Keep at least three voters: two cannot lose one, and any disk may have undetected
        // corruption.
        let needs_voters = self.laws.voters() <= 3;
        let grows = needs_voters || self.random.chance(500);
        // Most clusters that start with one coordinator stay that way.
        let is_alone = members.len() <= 1 && self.summary.peers == 1 && !self.random.chance(50);
        // A full cluster with few voters waits until its learners are promoted.
        if is_alone || needs_voters && members.len() >= MEMBERS_MAX {
            return Ok(None);
        }
        if !grows || members.len() >= MEMBERS_MAX {
            return Ok(self.random.pick(&members).copied().map(MembershipChange::Remove));
        }
        let Some(id) = self.newcomer() else { return Ok(None) };
        self.let_in(id)?;
        Ok(Some(MembershipChange::Add(id)))
    }

    /// Allocates a host for a new coordinator, if any is left.
    pub(crate) fn newcomer(&mut self) -> Option<PeerId> {
        let id = PeerId(self.seats.len() as u64 + 1);
        let is_next = self.random.chance(700);
        let old_version = self.seats[0].old_version;
        let is_free = self.seats.len() < SEATS_MAX;
        is_free.then(|| {
            self.seats.push(CoordinatorHost::new(id, is_next, old_version, &mut self.random))
        })?;
        Some(id)
    }

    /// Initializes a new coordinator's directory and starts it.
    pub(crate) fn let_in(&mut self, id: PeerId) -> Result<(), String> {
        let at = id.0 as usize - 1;
        // Use a fresh disk: faults injected before it joined have no effect.
        self.seats[at].disk = SimDisk::new();
        server::enter(&self.seats[at].disk, id, &self.founders, self.generation)
            .map_err(|error| format!("coordinator {id} can't enter: {error}"))?;
        self.tell_hosts();
        self.server_up(at)
    }

    /// Returns whether the membership change is committed. A removed coordinator is shut down
    /// permanently.
    fn is_reached(&mut self, goal: MembershipChange) -> bool {
        let reached = match goal {
            MembershipChange::Add(id) => self.laws.has(id),
            MembershipChange::Remove(id) => !self.laws.has(id),
        };
        if reached {
            self.summary.changes += 1;
        }
        if let (true, MembershipChange::Remove(id)) = (reached, goal) {
            let at = id.0 as usize - 1;
            self.seats[at].is_gone = true;
            self.summary.replaced += u64::from(self.seats[at].is_lost);
            self.server_down(at);
        }
        reached
    }
}

/// Occasionally plans a maintenance window for a node, or changes its taints.
fn plan(state: &State, random: &mut SimRng) -> Option<Command> {
    let nodes: Vec<_> = state.nodes.keys().cloned().collect();
    let (node, principal) = (random.pick(&nodes)?.clone(), "ops".to_owned());
    if random.chance(150) {
        return Some(Command::PlanMaintenance(PlanMaintenance {
            selector: NodeSelector::Node(node),
            from: TimestampMs(state.clock.wall.0 + random.between(1_000, 120_000)),
            duration: DurationMs(random.between(10_000, 300_000)),
            drain_lead_time: DurationMs(random.below(60_000)),
            reason: String::new(),
            principal,
            every: random.chance(300).then_some(DurationMs(600_000)),
        }));
    }
    let taint: Taint = "dedicated=releases".parse().ok()?;
    let (mut add, mut remove) = (BTreeSet::new(), BTreeSet::new());
    match state.nodes.get(&node)?.operator_taints.is_empty() {
        true if random.chance(200) => _ = add.insert(taint),
        false if random.chance(300) => _ = remove.insert(taint.key().to_owned()),
        _ => return None,
    }
    Some(Command::TaintNode(TaintNode { node, add, remove, principal }))
}

/// Returns commands that cancel all maintenance windows and remove all taints.
fn unplan(state: &State) -> impl Iterator<Item = Command> {
    let principal = || "ops".to_owned();
    let cancel = move |&number: &u64| {
        Command::CancelMaintenance(CancelMaintenance { number, principal: principal() })
    };
    let tainted = state.nodes.values().filter(|node| !node.operator_taints.is_empty());
    let free = tainted.map(move |node| {
        let remove = node.operator_taints.iter().map(|taint| taint.key().to_owned()).collect();
        let (node, add) = (node.name.clone(), BTreeSet::new());
        Command::TaintNode(TaintNode { node, add, remove, principal: principal() })
    });
    state.maintenance.keys().map(cancel).chain(free)
}
