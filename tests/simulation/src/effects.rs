//! Checks the outputs of coordinators and hosts immediately, and applies them to the simulated
//! world.

use prost::Message as _;
use runyard_consensus::{FatalError, PeerId, RaftInput, SnapshotMeta};
use runyard_state::State;
use runyard_state::entity::Attempt;
use runyard_types::NodeName;

use crate::agent::{AgentOutput, SimAgent};
use crate::network::SimEndpoint;
use crate::random::SimRng;
use crate::server::{ServerOutput, SimServer, StepContext};
use crate::wire::{ToAgent, ToPeer, ToServer};
use crate::world::{SimEvent, World, trace};
use crate::{gpu_shares, invariants, secrets};

/// How long the real leader waits for another proposal before notifying followers that the last one
/// is committed.
const COMMIT_NOTIFY_DELAY_MS: u64 = 5;

impl World {
    /// Completes a snapshot transfer if the source is reachable and still has the file.
    pub(crate) fn fetched(
        &mut self,
        to: usize,
        from: PeerId,
        mark: &SnapshotMeta,
    ) -> Result<(), String> {
        let at = from.0 as usize - 1;
        let way = (SimEndpoint::peer(at), SimEndpoint::peer(to));
        let is_open = self.network.delays(self.now, way, &mut self.random)[0].is_some();
        let source = self.seats[at].server.as_ref().filter(|_| is_open);
        let is_reached = source.is_some();
        let bytes = source.and_then(|server| server.peer.snapshot_bytes(mark));
        let Some(bytes) = bytes else {
            let index = mark.index;
            if is_reached {
                let damaged = RaftInput::SnapshotDamaged { index };
                self.serve(at, |server, turn| server.step(turn, damaged))?;
            }
            let lost = RaftInput::SnapshotDownloadFailed { index };
            return self.serve(to, |server, turn| server.step(turn, lost));
        };
        self.summary.snapshots += 1;
        self.serve(to, |server, turn| server.receive(turn, mark, &bytes))?;
        self.summary.secrets_fetched += self.check_opens(to)?;
        Ok(())
    }

    /// Checks that a coordinator can decrypt all secrets to the values that were set. Returns the
    /// number of secrets.
    pub(crate) fn check_opens(&self, peer: usize) -> Result<u64, String> {
        let Some(server) = &self.seats[peer].server else { return Ok(0) };
        self.history.secrets.check_opens(server.index(), server.state())?;
        Ok(server.state().secrets.size() as u64)
    }

    /// Checks a coordinator's decisions on secrets, and that no secret value leaks
    /// into other messages.
    fn check_out(&mut self, out: &ServerOutput) -> Result<(), String> {
        for given in &out.given {
            self.history.secrets.check_given(given, &mut self.summary)?;
        }
        for envelope in &out.peers {
            secrets::check_hidden("a message to a peer", &envelope.bytes)?;
        }
        for (_, message) in &out.agents {
            if let ToAgent::Desired(_, set) = message
                && !self.history.state().secrets.is_empty()
            {
                secrets::check_hidden("a desired set", &set.encode_to_vec())?;
            }
        }
        Ok(())
    }

    /// Runs one step on a coordinator, checks the result, and carries out its effects.
    pub(crate) fn serve(
        &mut self,
        peer: usize,
        what: impl FnOnce(&mut SimServer, &mut StepContext<'_>) -> Result<(), FatalError>,
    ) -> Result<(), String> {
        let seat = &mut self.seats[peer];
        let Some(server) = &mut seat.server else { return Ok(()) };
        let mut turn = StepContext::new(self.now, seat.clock, &mut self.random, &self.repository);
        if let Some(leader) = &server.leader {
            leader.set_clock(turn.now);
        }
        let done = what(server, &mut turn);
        let out = turn.out;
        for record in server.journal.take() {
            if self.options.trace && record.index > self.history.index() {
                record.tell(self.now);
            }
            self.history.add(record, self.now, &self.hosts, &self.repository, &mut self.summary)?;
        }
        let relieved = std::mem::take(&mut self.history.relieved);
        if let Err(fatal) = done {
            return self.server_failed(peer, &fatal);
        }
        self.laws.check(seat.id, &server.peer, &mut seat.seen)?;
        for (old, by) in relieved {
            self.check_relieved(old, by)?;
        }
        let seat = &mut self.seats[peer];
        let Some(server) = &seat.server else { return Ok(()) };
        let (life, ticks) = (seat.life, !server.is_alone());
        let longest = seat.slow_ms.filter(|_| server.peer.is_writing() && !seat.is_writing);
        seat.is_writing |= longest.is_some();
        let tells = server.peer.needs_commit_notification() && !seat.is_telling;
        seat.is_telling |= tells;
        if ticks && !std::mem::replace(&mut seat.ticks, ticks) {
            self.after(self.tick_ms, SimEvent::Tick(peer, life));
        }
        if tells {
            self.after(COMMIT_NOTIFY_DELAY_MS, SimEvent::Tell(peer, life));
        }
        if let Some(longest) = longest {
            let wait = self.random.between(1, longest);
            self.after(wait, SimEvent::Written(peer, life));
        }
        self.carry_out(peer, out)
    }

    fn carry_out(&mut self, peer: usize, out: ServerOutput) -> Result<(), String> {
        let (own, life) = (SimEndpoint::peer(peer), self.seats[peer].life);
        if self.options.trace && !out.refused.is_empty() {
            trace(self.now, &(self.seats[peer].id, &out.refused));
        }
        if self.people.is_some() {
            self.check_out(&out)?;
        }
        self.summary.handed_over += u64::from(out.hands_over);
        for (known, served) in out.reads {
            if served < known {
                return Err(format!(
                    "a read was served at {served}, and {known} was applied before it began"
                ));
            }
            self.summary.reads += 1;
        }
        for envelope in out.peers {
            if envelope.offers_snapshot {
                let (wait, arrived) = (self.random.between(10, 5_000), self.random.chance(900));
                self.after(wait, SimEvent::Sent { from: peer, life, to: envelope.to, arrived });
            }
            let to = envelope.to.0 as usize - 1;
            self.send(
                own,
                SimEndpoint::peer(to),
                SimEvent::ToPeer(to, ToPeer::Raft(envelope.bytes)),
            );
        }
        if let Some((leader, announced)) = out.announcement {
            let to = leader.0 as usize - 1;
            let message = SimEvent::ToPeer(to, ToPeer::Announcement(announced));
            self.send(own, SimEndpoint::peer(to), message);
        }
        for (name, message) in out.agents {
            let at = self.hosts.keys().position(|known| *known == name).unwrap_or(0);
            self.send(own, SimEndpoint::host(at), SimEvent::ToAgent(peer, name, message));
        }
        for answer in out.users {
            self.send(own, SimEndpoint::USERS, SimEvent::ToUser(answer));
        }
        if let Some((from, mark)) = out.fetch {
            let wait = self.random.between(5, 3_000);
            self.after(wait, SimEvent::Fetched { to: peer, life, from, mark });
        }
        if let Some(written) = out.segment {
            let wait = self.random.between(10, 20_000);
            self.after(wait, SimEvent::Archive(peer, life, written));
        }
        Ok(())
    }

    pub(crate) fn host(
        &mut self,
        name: &NodeName,
        what: impl FnOnce(&mut SimAgent, u64, &mut SimRng) -> AgentOutput,
    ) -> Result<(), String> {
        let Some(host) = self.hosts.get_mut(name) else { return Ok(()) };
        let wishes = what(host, self.now, &mut self.random);
        let (life, server, seen) = (host.life, host.server, host.disk.seen);
        let state: &State = self.history.state();
        for key in wishes.started {
            // The worker was started on the orders of an earlier cluster generation.
            let is_unknown =
                seen.generation < self.anew || !invariants::is_known(state, name, &key);
            if self.anew > 0
                && is_unknown
                && let Some(process) =
                    self.hosts.get_mut(name).and_then(|h| h.processes.get_mut(&key))
            {
                process.is_old = true;
                continue;
            }
            invariants::check_started(state, &self.hosts, &self.started, name, &key)?;
            let stands =
                |host: &NodeName| self.paused.get(host).is_some_and(|until| *until > self.now);
            invariants::check_alone(state, &self.hosts, stands, name, &key)?;
            let behind = |(attempt, _): (&Attempt, _)| attempt.predecessor.is_some();
            self.summary.chained += u64::from(state.worker(&key).is_some_and(behind));
            gpu_shares::count_start(state, &key, &mut self.summary.research);
            self.started.insert(key, self.now);
        }
        self.summary.expired += wishes.expired;
        if let Some(key) = wishes.overdue.first() {
            return Err(format!(
                "{key} runs on {name} though a tombstone names it, beyond its grace"
            ));
        }
        // A recovery may have lost the tombstones that an earlier cluster generation sent.
        if seen.generation >= self.anew {
            for key in &wishes.stopped {
                invariants::check_stopped(state, &self.history.given_up, name, key)?;
            }
        }
        for (ms, local) in wishes.later {
            self.after(ms, SimEvent::Local(name.clone(), life, local));
        }
        for message in wishes.send {
            self.say(name, server, message);
        }
        Ok(())
    }

    /// Sends a message from a host to a coordinator.
    pub(crate) fn say(&mut self, name: &NodeName, server: usize, message: ToServer) {
        let at = self.hosts.keys().position(|known| known == name).unwrap_or(0);
        let message = ToPeer::Agent(name.clone(), message);
        self.send(
            SimEndpoint::host(at),
            SimEndpoint::peer(server),
            SimEvent::ToPeer(server, message),
        );
    }

    pub(crate) fn send(&mut self, from: SimEndpoint, to: SimEndpoint, event: SimEvent) {
        let delays = self.network.delays(self.now, (from, to), &mut self.random);
        let [first, again] = delays;
        if let Some(ms) = again {
            self.after(ms, event.clone());
        }
        if let Some(ms) = first {
            self.after(ms, event);
        }
    }
}
