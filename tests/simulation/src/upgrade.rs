//! Simulates rolling upgrades and downgrades of coordinators, and finalizing an upgrade.

use runyard_consensus::FatalError;
use runyard_state::{Command, STATE_VERSION, SetVersion};

use crate::server::ProposalContinuation;
use crate::world::{SimEvent, World, leads};

impl World {
    /// Randomly upgrades or downgrades the binary of a coordinator that is down.
    pub(crate) fn change_program(&mut self, peer: usize) {
        let is_over = self.history.state().version == STATE_VERSION;
        let seat = &mut self.seats[peer];
        if seat.is_next {
            seat.is_next = is_over || !self.random.chance(50);
        } else {
            seat.is_next = self.random.chance(300);
        }
    }

    /// Takes the next step of a planned upgrade: restarts a coordinator with the new binary, or
    /// finalizes. Upgrades by crashes alone would rarely end while releases are under way.
    pub(crate) fn continue_upgrade(&mut self) -> Result<(), String> {
        let outdated = self.seats.iter().position(|seat| !seat.is_over() && !seat.is_next);
        let Some(peer) = outdated else { return self.finalize() };
        if self.server_down(peer) {
            self.after(500, SimEvent::PeerUp(peer));
        }
        self.seats[peer].is_next = true;
        Ok(())
    }

    /// Occasionally finalizes the upgrade, usually once all coordinators are upgraded.
    pub(crate) fn finalize(&mut self) -> Result<(), String> {
        let is_done = self.seats.iter().all(|seat| seat.is_over() || seat.is_next);
        let is_tried = self.random.chance(if is_done { 700 } else { 50 });
        let Some(leader) = self.seats.iter().position(leads).filter(|_| is_tried) else {
            return Ok(());
        };
        let before = self.history.state().version;
        if before == STATE_VERSION {
            return Ok(());
        }
        let raise = SetVersion { version: STATE_VERSION, principal: "ops".to_owned() };
        self.serve(leader, |server, turn| {
            server.propose(turn, vec![Command::SetVersion(raise)], ProposalContinuation::Nothing)
        })
    }

    /// Handles a coordinator's fatal error. If its binary is too old for the cluster's state,
    /// upgrades it.
    pub(crate) fn server_failed(&mut self, peer: usize, fatal: &FatalError) -> Result<(), String> {
        let is_raised = self.history.state().version == STATE_VERSION;
        let is_outdated = !self.seats[peer].is_next && is_raised;
        self.server_down(peer);
        let seat = &mut self.seats[peer];
        match fatal {
            FatalError::CannotApply { .. } | FatalError::Internal(_) if is_outdated => {
                seat.is_next = true;
                self.summary.outdated += 1;
                Ok(())
            }
            FatalError::CannotApply { .. } => {
                Err(format!("coordinator {} stopped: {fatal}", seat.id))
            }
            FatalError::Internal(_) if seat.rot.is_none() => {
                Err(format!("coordinator {} stopped: {fatal}", seat.id))
            }
            FatalError::Internal(_) | FatalError::Disk { .. } => Ok(()),
        }
    }
}
