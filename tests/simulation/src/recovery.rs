//! Groups that begin anew: with what the last coordinator has, or from a backup. Those that it replaces never come back.

use std::ops::Range;

use runyard_agent_core::CoreInput;
use runyard_consensus::PeerId;
use runyard_state::entity::WorkerPhase;
use runyard_state::{Command, State, StopOrphan};
use runyard_types::{NodeName, WorkerKey, encode};

use crate::agent::HostEvent;
use crate::clock::START_MS;
use crate::coordinator_host::CoordinatorHost;
use crate::history::has_run;
use crate::operator::SEATS_MAX;
use crate::secrets::{self, SecretHistory};
use crate::server::{self, ProposalContinuation};
use crate::world::{SimEvent, World, leads};

impl World {
    /// The coordinators that may still be there: those of before a new beginning are not.
    pub(crate) fn in_use(&self) -> Range<usize> {
        let first = self.seats.iter().position(|seat| !seat.is_gone).unwrap_or(0);
        first..self.seats.len()
    }

    /// Hosts learn which coordinators there are.
    pub(crate) fn tell_hosts(&mut self) {
        let all = self.in_use();
        for host in self.hosts.values_mut() {
            host.servers.clone_from(&all);
        }
    }

    /// A group of several has lost so many that the next loss would be its end.
    pub(crate) fn is_small(&self) -> bool {
        let members = self.seats.iter().filter(|seat| !seat.is_gone && self.laws.has(seat.id));
        self.summary.peers > 1 && members.count() < 3
    }

    /// Now and then somebody saves a copy of the state as one coordinator has it.
    pub(crate) fn save_backup(&mut self) -> Result<(), String> {
        if self.random.chance(100)
            && let Some(server) =
                self.random.pick(&self.seats).and_then(|seat| seat.server.as_ref())
            && server.state().nodes.size() == self.hosts.len()
        {
            if !server.state().secrets.is_empty() {
                secrets::check_hidden("a backup", &encode(server.state()))?;
            }
            self.history.secrets.check_opens(server.index(), server.state())?;
            self.backup = Some(server.state().clone());
        }
        Ok(())
    }

    /// All others are lost for good, and one coordinator goes on alone with what it has. `false` if it is alone already,
    /// or has nothing to go on with.
    pub(crate) fn recover(&mut self, peer: usize) -> Result<bool, String> {
        let seat = &self.seats[peer];
        if seat.is_over() || seat.rot.is_some() || !self.laws.has(seat.id) {
            return Ok(false);
        }
        let others = self.seats.iter().filter(|one| one.id != seat.id && self.laws.has(one.id));
        if others.count() == 0 {
            return Ok(false);
        }
        self.server_down(peer);
        let seat = &mut self.seats[peer];
        // Whoever does this looks at the disk first.
        seat.crash(&mut self.random);
        seat.disk.set_capacity(None);
        let id = seat.id;
        let failed = |error| format!("{id} can't go on alone: {error}");
        let mut remains = match server::salvage(seat) {
            Ok(remains) => remains,
            // An older program than the group's state needs.
            Err(_) if !seat.is_next => {
                seat.is_next = true;
                server::salvage(seat).map_err(failed)?
            }
            Err(error) => return Err(failed(error)),
        };
        // Hosts that it does not know would have to join again.
        if remains.is_alone || remains.machine.state.nodes.size() < self.hosts.len() {
            return Ok(false);
        }
        if remains.last_index == remains.commit {
            self.history.check_state(id, remains.machine.index, &remains.machine.state)?;
        }
        let known = remains.identity.generation.max(remains.term).max(remains.last_index);
        let generation = self.next_generation(known);
        renew(&mut remains.machine.state, Some(id))?;
        remains.machine.index = generation;
        let state = remains.machine.state.clone();
        remains.rebootstrap(generation).map_err(failed)?;
        self.rebootstrap(generation, id, state);
        self.summary.recovered += 1;
        Ok(true)
    }

    /// All coordinators are lost, and a new one begins with the last backup. `false` if there is none.
    pub(crate) fn restore(&mut self) -> Result<bool, String> {
        if self.seats.len() >= SEATS_MAX {
            return Ok(false);
        }
        let Some(mut state) = self.backup.clone() else { return Ok(false) };
        let id = PeerId(self.seats.len() as u64 + 1);
        let seat = CoordinatorHost::new(id, true, &mut self.random);
        let generation = self.next_generation(0);
        renew(&mut state, None)?;
        server::restore(&seat.disk, id, generation, &state)
            .map_err(|error| format!("the backup can't be restored: {error}"))?;
        self.seats.push(seat);
        self.summary.secrets_restored += state.secrets.size() as u64;
        self.rebootstrap(generation, id, state);
        self.after(1_000, SimEvent::PeerUp(self.seats.len() - 1));
        self.summary.restored += 1;
        Ok(true)
    }

    /// The time in microseconds, as the product takes it.
    fn next_generation(&self, known: u64) -> u64 {
        ((START_MS + self.now) * 1_000).max(known + 1).max(self.generation + 1)
    }

    /// `id` is the group from now on, and `state` all that it knows.
    fn rebootstrap(&mut self, generation: u64, id: PeerId, state: State) {
        for peer in 0..self.seats.len() {
            if self.seats[peer].id != id {
                self.server_down(peer);
                self.seats[peer].is_gone = true;
            }
        }
        (self.generation, self.anew) = (generation, generation);
        (self.goal, self.replacing) = (None, None);
        self.founders = vec![id];
        self.tell_hosts();
        // Connections end with their coordinators: nothing of what was said arrives in the new group.
        self.queue.retain(|_, event| !matches!(event, SimEvent::ToPeer(..) | SimEvent::ToUser(_)));
        self.started.retain(|key, _| {
            state.worker(key).is_some_and(|(_, worker)| worker.phase >= WorkerPhase::Running)
        });
        for host in self.hosts.values_mut() {
            host.processes.values_mut().for_each(|process| process.is_old = true);
        }
        self.client.acknowledged.retain(|uid, name| has_run(&state, *uid, name));
        self.laws.rebootstrap(generation, id);
        self.history.rebootstrap(generation, state);
    }

    /// An operator stops what runs on nodes and nobody knows.
    pub(crate) fn stop_orphans(&mut self) -> Result<(), String> {
        let is_due = !self.faults || self.random.chance(300);
        let leader = self.seats.iter().position(leads).filter(|_| is_due);
        let Some(leader) = leader else { return Ok(()) };
        let nodes =
            self.seats[leader].server.iter().flat_map(|server| server.state().nodes.values());
        let mut commands = Vec::new();
        for node in nodes {
            for (worker, _) in node.orphans.iter().filter(|(_, stop)| stop.is_none()) {
                let (node, worker) = (node.name.clone(), worker.clone());
                let (reason, principal) = (String::new(), "ops".to_owned());
                commands.push(Command::StopOrphan(StopOrphan { node, worker, reason, principal }));
            }
        }
        self.serve(leader, |server, turn| {
            server.propose(turn, commands, ProposalContinuation::Nothing)
        })
    }

    /// Agents keep the log of a worker that nobody knows for a day. At the end of a history that day is over.
    pub(crate) fn let_go_of_orphans(&mut self, name: &NodeName) -> Result<(), String> {
        if self.faults || self.anew == 0 {
            return Ok(());
        }
        let state = self.history.state();
        let folders = self.hosts[name].disk.folders.keys();
        let is_forgotten =
            |key: &&WorkerKey| state.worker(key).is_none_or(|(_, worker)| worker.node != *name);
        let forgotten: Vec<WorkerKey> = folders.filter(is_forgotten).cloned().collect();
        for key in forgotten {
            let expired = HostEvent::Input(CoreInput::Expired { key });
            self.host(name, |host, now, random| host.local(expired, now, random))?;
        }
        Ok(())
    }
}

/// Makes it the first state of a group of one, with the secrets that it had.
fn renew(state: &mut State, own: Option<PeerId>) -> Result<(), String> {
    let secrets = SecretHistory::of(0, state);
    state.rebootstrap(own.map(|own| own.0));
    secrets.check_opens(0, state)
}
