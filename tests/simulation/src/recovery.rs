//! Disaster recovery: re-bootstraps the cluster from the last surviving coordinator or from a
//! backup. The replaced coordinators never return.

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
    /// Returns the range of coordinators that may still exist, excluding those from before a
    /// re-bootstrap.
    pub(crate) fn in_use(&self) -> Range<usize> {
        let first = self.seats.iter().position(|seat| !seat.is_gone).unwrap_or(0);
        first..self.seats.len()
    }

    /// Updates each host's list of coordinators.
    pub(crate) fn tell_hosts(&mut self) {
        let all = self.in_use();
        for host in self.hosts.values_mut() {
            host.servers.clone_from(&all);
        }
    }

    /// Returns whether a multi-node cluster has shrunk so far that it cannot survive another loss.
    pub(crate) fn is_small(&self) -> bool {
        let members = self.seats.iter().filter(|seat| !seat.is_gone && self.laws.has(seat.id));
        self.summary.peers > 1 && members.count() < 3
    }

    /// Occasionally saves one coordinator's state as a backup.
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
            self.backup = Some((server.index(), server.state().clone()));
        }
        Ok(())
    }

    /// Simulates the permanent loss of all other coordinators, and recovers the cluster from `peer`
    /// alone. Returns `false` if it is already alone or has no usable state.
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
        // An operator would clear any disk faults first.
        seat.crash(&mut self.random);
        seat.disk.set_capacity(None);
        let id = seat.id;
        let failed = |error| format!("{id} can't go on alone: {error}");
        let mut remains = match server::salvage(seat) {
            Ok(remains) => remains,
            // The binary is too old for the cluster's state.
            Err(_) if !seat.is_next => {
                seat.is_next = true;
                server::salvage(seat).map_err(failed)?
            }
            Err(error) => return Err(failed(error)),
        };
        // Skip the recovery if the state lacks some hosts, which would have to join again.
        if remains.is_sole_voter || remains.machine.state.nodes.size() < self.hosts.len() {
            return Ok(false);
        }
        if remains.last_index == remains.commit {
            self.history.check_state(id, remains.machine.index, &remains.machine.state)?;
        }
        let known = remains.identity.generation.max(remains.term).max(remains.last_index);
        let generation = self.next_generation(known);
        renew(&mut remains.machine.state, Some(id))?;
        let (index, replayed) = (remains.machine.index, remains.machine.journal.take());
        remains.machine.index = generation;
        let state = remains.machine.state.clone();
        remains.rebootstrap(generation).map_err(failed)?;
        self.history.rewind_oracle(generation, index, &replayed, &self.repository)?;
        self.rebootstrap(generation, id, state);
        self.summary.recovered += 1;
        Ok(true)
    }

    /// Simulates the loss of all coordinators, and restores the last backup on a new one. Returns
    /// `false` if there is no backup.
    pub(crate) fn restore(&mut self) -> Result<bool, String> {
        if self.seats.len() >= SEATS_MAX {
            return Ok(false);
        }
        let Some((index, mut state)) = self.backup.clone() else { return Ok(false) };
        let id = PeerId(self.seats.len() as u64 + 1);
        let seat = CoordinatorHost::new(id, true, self.seats[0].old_version, &mut self.random);
        let generation = self.next_generation(0);
        renew(&mut state, None)?;
        server::restore(&seat.disk, id, generation, &state)
            .map_err(|error| format!("the backup can't be restored: {error}"))?;
        self.seats.push(seat);
        self.history.rewind_oracle(generation, index, &[], &self.repository)?;
        self.summary.secrets_restored += state.secrets.size() as u64;
        self.rebootstrap(generation, id, state);
        self.after(1_000, SimEvent::PeerUp(self.seats.len() - 1));
        self.summary.restored += 1;
        Ok(true)
    }

    /// Returns the next generation number, which as in the product is based on the time in
    /// microseconds.
    fn next_generation(&self, known: u64) -> u64 {
        ((START_MS + self.now) * 1_000).max(known + 1).max(self.generation + 1)
    }

    /// Makes `id` the cluster's only member and `state` its entire state.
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
        // Connections end with their coordinators, so no in-flight message reaches the new cluster.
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

    /// Has an operator stop orphaned workers.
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

    /// Expires orphaned workers. Agents keep an orphan's log for a day, which is taken to have
    /// passed at the end of a history.
    pub(crate) fn let_go_of_orphans(&mut self, name: &NodeName) -> Result<(), String> {
        if self.faults {
            return Ok(());
        }
        let state = self.history.state();
        let folders = self.hosts[name].disk.folders.keys();
        let is_forgotten =
            |key: &&WorkerKey| state.worker(key).is_none_or(|(_, worker)| worker.node != *name);
        // Without a re-bootstrap, only the deletion of its run can make a worker an orphan.
        let may_be_orphan = |key: &&WorkerKey| {
            let (project, run) = (&key.attempt.task.project, key.attempt.task.run());
            self.anew > 0
                || run.is_some_and(|run| {
                    state.run(project, run).is_none() && !state.is_archived(project, run)
                })
        };
        let forgotten: Vec<WorkerKey> =
            folders.filter(is_forgotten).filter(may_be_orphan).cloned().collect();
        for key in forgotten {
            let expired = HostEvent::Input(CoreInput::Expired { key });
            self.host(name, |host, now, random| host.local(expired, now, random))?;
        }
        Ok(())
    }
}

/// Turns `state` into the initial state of a single-node cluster, and checks that its secrets are
/// preserved.
fn renew(state: &mut State, own: Option<PeerId>) -> Result<(), String> {
    let secrets = SecretHistory::of(0, state);
    state.rebootstrap(own.map(|own| own.0));
    secrets.check_opens(0, state)
}
