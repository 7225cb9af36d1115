//! Fault injection, and recovery from the injected faults.

use runyard_consensus::StartError;
use runyard_consensus::sim::DiskFault;
use runyard_types::NodeName;

use crate::fault_kind::FaultKind;
use crate::network::SimEndpoint;
use crate::server::SimServer;
use crate::wire::ToServer;
use crate::world::{SimEvent, World};

/// Maximum duration of a disk stall.
const STANDSTILL_MS: u64 = 200_000;

impl World {
    /// Injects one random fault.
    pub(crate) fn strike(&mut self) -> Result<(), String> {
        let names: Vec<NodeName> = self.hosts.keys().cloned().collect();
        let host = self.random.below(names.len() as u64) as usize;
        let used = self.in_use();
        let peer = used.start + self.random.below(used.len() as u64) as usize;
        let kind = FaultKind::draw(&mut self.random);
        if self.options.without.has(kind) {
            return Ok(());
        }
        let struck = match kind {
            FaultKind::Disk => self.disk_fault(peer),
            FaultKind::Crash => self.server_down(peer),
            FaultKind::Agent => self.agent_down(&names[host], false),
            FaultKind::Power => self.agent_down(&names[host], true),
            FaultKind::CutHost => self.cut(SimEndpoint::host(host)),
            FaultKind::CutPeer => self.cut(SimEndpoint::peer(peer)),
            FaultKind::Part => self.part(),
            FaultKind::Pause => self.pause(peer, &names[host]),
            FaultKind::Clock => self.set_clock(peer),
            FaultKind::Full => self.fill_disk(peer),
            FaultKind::Slow => self.slow_disk(peer),
            FaultKind::Rot => self.rot(peer),
            FaultKind::Outage => self.outage(),
            FaultKind::Recover => self.recover(peer)?,
            FaultKind::Restore => self.restore()?,
        };
        self.summary.faults += u64::from(struck);
        Ok(())
    }

    fn soon(&mut self, long_ms: u64) -> u64 {
        self.now + self.random.between(500, long_ms)
    }

    /// Schedules a fault at one of the disk's next operations, such as a write, fsync or rename.
    fn disk_fault(&mut self, peer: usize) -> bool {
        let fault = match self.random.below(10) {
            0 => DiskFault::Io,
            1 => DiskFault::NoSpace,
            _ => DiskFault::PowerCut,
        };
        let disk = &self.seats[peer].disk;
        disk.fail(disk.operations() + self.random.below(30), fault);
        true
    }

    fn set_clock(&mut self, peer: usize) -> bool {
        self.seats[peer].clock.jump(&mut self.random);
        true
    }

    /// Leaves the disk with little free space for a while, as if other files filled it.
    fn fill_disk(&mut self, peer: usize) -> bool {
        let disk = &self.seats[peer].disk;
        disk.set_capacity(Some(disk.used_bytes() + self.random.below(300_000)));
        let until = self.random.between(1_000, 60_000);
        self.after(until, SimEvent::Room(peer));
        true
    }

    /// Slows down a disk. Only one coordinator is affected at a time, so that another can lead.
    fn slow_disk(&mut self, peer: usize) -> bool {
        if self.seats.iter().any(|seat| seat.slow_ms.is_some()) {
            return false;
        }
        let longest = *self.random.pick(&[50, 500, 5_000, STANDSTILL_MS]).unwrap_or(&50);
        let seat = &mut self.seats[peer];
        seat.slow_ms = Some(longest);
        if let Some(server) = &mut seat.server {
            server.peer.set_slow_disk(true);
        }
        let until = self.random.between(1_000, longest.max(20_000));
        self.after(until, SimEvent::Fast(peer));
        self.summary.slow += 1;
        true
    }

    fn cut(&mut self, who: SimEndpoint) -> bool {
        let long = if self.random.chance(300) { 400_000 } else { 15_000 };
        let until = self.soon(long);
        self.network.cut_off(until, who, &mut self.random);
        self.summary.cuts += 1;
        true
    }

    fn part(&mut self) -> bool {
        let until = self.soon(60_000);
        self.network.part(until, &mut self.random);
        self.summary.cuts += 1;
        true
    }

    /// Pauses a coordinator or host, as swapping or SIGSTOP would. Incoming events wait.
    fn pause(&mut self, peer: usize, host: &NodeName) -> bool {
        let until = self.soon(30_000);
        match self.random.chance(700) {
            true => self.seats[peer].paused_until = until,
            false => drop(self.paused.insert(host.clone(), until)),
        }
        self.summary.pauses += 1;
        true
    }

    /// Takes the whole cluster down. It restarts in a new generation, as after a recovery.
    fn outage(&mut self) -> bool {
        self.generation += 1;
        for peer in 0..self.seats.len() {
            self.server_down(peer);
        }
        true
    }

    /// Crashes a coordinator and schedules its restart. Returns `false` if it was already down.
    pub(crate) fn server_down(&mut self, peer: usize) -> bool {
        let seat = &mut self.seats[peer];
        if seat.server.take().is_none() {
            return false;
        }
        self.summary.coordinator_crashes += 1;
        seat.life += 1;
        (seat.ticks, seat.is_writing, seat.is_telling) = (false, false, false);
        seat.seen.end_life();
        seat.crash(&mut self.random);
        self.change_program(peer);
        let wait = self.random.between(100, 30_000);
        self.after(wait, SimEvent::PeerUp(peer));
        true
    }

    pub(crate) fn server_up(&mut self, peer: usize) -> Result<(), String> {
        let seat = &mut self.seats[peer];
        if seat.server.is_some() || seat.is_over() {
            return Ok(());
        }
        // Sometimes simulate an operator using the configuration from before the recovery.
        let is_raised = self.generation > 1 && seat.generation == self.generation;
        let is_old = is_raised && self.random.chance(300);
        let generation = self.generation - u64::from(is_old);
        let server = match SimServer::start(seat, generation) {
            Ok(server) => server,
            Err(StartError::OldGeneration { .. }) if is_old => {
                self.after(1_000, SimEvent::PeerUp(peer));
                return Ok(());
            }
            Err(error @ (StartError::Corrupt { .. } | StartError::LostAcknowledged { .. })) => {
                return self.refused_to_start(peer, &error);
            }
            // The binary is too old for the cluster's state.
            Err(StartError::Restore { .. }) if !seat.is_next => {
                seat.is_next = true;
                self.after(1_000, SimEvent::PeerUp(peer));
                return Ok(());
            }
            // A fault scheduled for the previous incarnation hit this start; crashing the disk
            // clears it.
            Err(error) if self.faults || !seat.start_failed => {
                seat.start_failed = !self.faults;
                if self.options.trace {
                    crate::world::trace(self.now, &format!("{} did not start: {error}", seat.id));
                }
                seat.crash(&mut self.random);
                self.after(1_000, SimEvent::PeerUp(peer));
                return Ok(());
            }
            Err(error) => return Err(format!("coordinator {} does not start: {error}", seat.id)),
        };
        // Any corrupted file was either read without harm or is no longer used.
        (seat.start_failed, seat.rot) = (false, None);
        let begun = server.peer.identity().generation;
        if begun < seat.generation {
            return Err(format!(
                "{} was of generation {}, and begins in {begun}",
                seat.id, seat.generation
            ));
        }
        seat.generation = begun;
        crate::raft_invariants::RaftInvariants::check_return(seat.id, &server.peer, &seat.seen)?;
        server.journal.take();
        let (life, is_slow) = (seat.life, seat.slow_ms.is_some());
        seat.server.insert(server).peer.set_slow_disk(is_slow);
        self.serve(peer, |server, turn| server.wake(turn))?;
        self.check_opens(peer)?;
        self.after(100, SimEvent::Reconcile(peer, life));
        Ok(())
    }

    /// Crashes an agent or, with `power`, its whole host. A power cut may also lose the workers'
    /// directories, as if the disk had been replaced.
    fn agent_down(&mut self, name: &NodeName, power: bool) -> bool {
        let now = self.now;
        let Some(host) = self.hosts.get_mut(name) else { return false };
        let (was_up, server, session) = (host.is_up(), host.server, host.disk.session);
        if power {
            host.power_cut(now);
            self.summary.power_cuts += 1;
        } else {
            host.crash();
            self.summary.agent_crashes += 1;
        }
        if power && self.random.chance(300) {
            host.wipe();
            self.summary.wiped += 1;
        }
        // A crashed process closes its connections; a host without power does not.
        if was_up && !power {
            self.say(name, server, ToServer::Closed(session));
        }
        let long = if self.random.chance(200) { 300_000 } else { 20_000 };
        let wait = self.random.between(100, long);
        self.after(wait, SimEvent::AgentUp(name.clone()));
        true
    }

    /// Stops injecting faults and clears those in effect.
    pub(crate) fn heal(&mut self) {
        self.faults = false;
        self.network.heal();
        self.paused.clear();
        for seat in &mut self.seats {
            seat.paused_until = 0;
            seat.clock.put_right();
            seat.disk.set_capacity(None);
        }
        for peer in 0..self.seats.len() {
            self.after(1, SimEvent::Fast(peer));
        }
        let down = self.hosts.values().filter(|host| !host.is_up()).map(|host| host.name.clone());
        for name in down.collect::<Vec<_>>() {
            self.after(1, SimEvent::AgentUp(name));
        }
    }
}
