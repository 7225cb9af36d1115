//! Simulates rolling upgrades and downgrades of coordinators. The leader raises the state itself.

use runyard_consensus::FatalError;
use runyard_state::STATE_VERSION;

use crate::world::{SimEvent, World};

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

    /// Restarts a coordinator with the new binary, and returns whether one needed that. Upgrades by
    /// crashes alone would rarely end while releases are under way.
    pub(crate) fn continue_upgrade(&mut self) -> bool {
        let outdated = self.seats.iter().position(|seat| !seat.is_over() && !seat.is_next);
        let Some(peer) = outdated else { return false };
        if self.server_down(peer) {
            self.after(500, SimEvent::PeerUp(peer));
        }
        self.seats[peer].is_next = true;
        true
    }

    /// Upgrades all coordinators if a leader waits for them, or once the faults are over.
    pub(crate) fn finish_upgrade(&mut self) {
        let mut servers = self.seats.iter().filter_map(|seat| seat.server.as_ref());
        let is_waiting = servers.any(|server| server.leader.is_some() && server.awaits_raise());
        let is_due = !self.faults && self.history.state().version < STATE_VERSION;
        while (is_waiting || is_due) && self.continue_upgrade() {}

        // No replacement ends before the raise, which a lost coordinator holds up. The operator removes it.
        let is_lost = |id| self.seats.iter().any(|seat| seat.id == id && seat.is_lost);
        if is_waiting && self.replacing.is_some_and(|replacing| is_lost(replacing.old)) {
            self.end_replacing();
        }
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
