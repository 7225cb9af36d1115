//! Operators, who take coordinators into the group and out of it, one at a time.

use std::collections::BTreeSet;

use runyard_consensus::sim::SimDisk;
use runyard_consensus::{MembershipChange, PeerId, RaftInput};
use runyard_state::entity::{Eligibility, Node, NodeSelector};
use runyard_state::{
    CancelMaintenance, Command, DrainNode, PlanMaintenance, RemovePeer, SetEligibility, State,
    TaintNode,
};
use runyard_types::{DurationMs, Taint, TimestampMs};

use crate::aliases;
use crate::coordinator_host::CoordinatorHost;
use crate::network::SimEndpoint;
use crate::random::SimRng;
use crate::server::{self, ProposalContinuation};
use crate::world::{SimEvent, World, leads};

/// Up to so many are in a group at one time.
const MEMBERS_MAX: usize = 6;
/// Seats are never used again; so many fit on the network.
pub(crate) const SEATS_MAX: usize = SimEndpoint::PEERS;

impl World {
    /// An operator looks after the group: what was begun is asked for until it is done.
    pub(crate) fn operate(&mut self) -> Result<(), String> {
        let wait = self.random.between(2_000, 40_000);
        self.after(wait, SimEvent::Operate);
        if self.goal.is_some_and(|goal| self.is_reached(goal)) {
            self.goal = None;
        }
        self.finalize()?;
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
                return self.serve(leader, |server, turn| server.step(turn, RaftInput::HandOver));
            }
            let remove = RemovePeer { peer: id.0, principal: "ops".to_owned() };
            self.serve(leader, |server, turn| {
                server.propose(
                    turn,
                    vec![Command::RemovePeer(remove)],
                    ProposalContinuation::Nothing,
                )
            })?;
            // The only one that votes leaves when another one does.
            if is_leader {
                return Ok(());
            }
        }
        self.serve(leader, |server, turn| server.change(turn, change))
    }

    /// Now and then a node is drained; and opened again, at the end in any case.
    fn tend_nodes(&mut self) -> Result<(), String> {
        let nodes: Vec<_> = self.history.state().nodes.values().cloned().collect();
        let Some(leader) = self.seats.iter().position(leads) else { return Ok(()) };
        let mut commands = Vec::new();
        for Node { name, eligibility, .. } in nodes.iter().map(|node| &**node) {
            let (node, reason, principal) = (name.clone(), String::new(), "ops".to_owned());
            let is_open = *eligibility == Eligibility::Open;
            if is_open && self.faults && self.random.chance(40) {
                let patience = self.random.chance(500).then_some(DurationMs(60_000));
                let drain = DrainNode { node, patience, reason, principal };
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
        // Older groups know some of it not.
        commands.retain(|command| self.history.state().admits(command).is_ok());
        self.serve(leader, |server, turn| {
            server.propose(turn, commands, ProposalContinuation::Nothing)
        })
    }

    /// Now and then somebody knows better than the gates.
    fn move_alias(&mut self) -> Result<(), String> {
        let Some(leader) = self.seats.iter().position(leads) else { return Ok(()) };
        let command = aliases::by_hand(self.history.state(), &mut self.random);
        let Some(command) = command.filter(|_| self.faults && self.random.chance(300)) else {
            return Ok(());
        };
        self.serve(leader, |server, turn| {
            server.propose(turn, vec![command], ProposalContinuation::Nothing)
        })
    }

    fn next_goal(&mut self) -> Result<Option<MembershipChange>, String> {
        let members: Vec<PeerId> =
            self.seats.iter().map(|seat| seat.id).filter(|id| self.laws.has(*id)).collect();
        // Two voters can't do without one, and nobody knows whose disk has rotted.
        let grows = self.laws.voters() <= 3 || self.random.chance(500);
        // Most groups that were founded by one stay that.
        let is_alone = members.len() <= 1 && self.summary.peers == 1 && !self.random.chance(50);
        if is_alone {
            return Ok(None);
        }
        if !grows || members.len() >= MEMBERS_MAX {
            return Ok(self.random.pick(&members).copied().map(MembershipChange::Remove));
        }
        let Some(id) = self.newcomer() else { return Ok(None) };
        self.let_in(id)?;
        Ok(Some(MembershipChange::Add(id)))
    }

    /// A place for another coordinator, if there is any.
    pub(crate) fn newcomer(&mut self) -> Option<PeerId> {
        let id = PeerId(self.seats.len() as u64 + 1);
        let is_next = self.random.chance(700);
        let is_free = self.seats.len() < SEATS_MAX;
        is_free.then(|| self.seats.push(CoordinatorHost::new(id, is_next, &mut self.random)))?;
        Some(id)
    }

    /// It gets its directory, and starts.
    pub(crate) fn let_in(&mut self, id: PeerId) -> Result<(), String> {
        let at = id.0 as usize - 1;
        // What struck it while it was waited for did no harm.
        self.seats[at].disk = SimDisk::new();
        server::enter(&self.seats[at].disk, id, &self.founders, self.generation)
            .map_err(|error| format!("coordinator {id} can't enter: {error}"))?;
        self.tell_hosts();
        self.server_up(at)
    }

    /// Whether the group has agreed on it. Who has left is switched off for good.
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

/// Now and then a node will be away for a while, or is kept for some work.
fn plan(state: &State, random: &mut SimRng) -> Option<Command> {
    let nodes: Vec<_> = state.nodes.keys().cloned().collect();
    let (node, principal) = (random.pick(&nodes)?.clone(), "ops".to_owned());
    if random.chance(150) {
        return Some(Command::PlanMaintenance(PlanMaintenance {
            whom: NodeSelector::Node(node),
            from: TimestampMs(state.clock.wall.0 + random.between(1_000, 120_000)),
            lasts: DurationMs(random.between(10_000, 300_000)),
            lead: DurationMs(random.below(60_000)),
            reason: String::new(),
            principal,
            every: random.chance(300).then_some(DurationMs(600_000)),
        }));
    }
    let taint: Taint = "dedicated=releases".parse().ok()?;
    let (mut add, mut remove) = (BTreeSet::new(), BTreeSet::new());
    match state.nodes.get(&node)?.taints.is_empty() {
        true if random.chance(200) => _ = add.insert(taint),
        false if random.chance(300) => _ = remove.insert(taint.key().to_owned()),
        _ => return None,
    }
    Some(Command::TaintNode(TaintNode { node, add, remove, principal }))
}

/// All nodes are there for everybody again.
fn unplan(state: &State) -> impl Iterator<Item = Command> {
    let principal = || "ops".to_owned();
    let cancel = move |&number: &u64| {
        Command::CancelMaintenance(CancelMaintenance { number, principal: principal() })
    };
    let tainted = state.nodes.values().filter(|node| !node.taints.is_empty());
    let free = tainted.map(move |node| {
        let remove = node.taints.iter().map(|taint| taint.key().to_owned()).collect();
        let (node, add) = (node.name.clone(), BTreeSet::new());
        Command::TaintNode(TaintNode { node, add, remove, principal: principal() })
    });
    state.maintenance.keys().map(cancel).chain(free)
}
