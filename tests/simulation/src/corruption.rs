//! Injects bit rot into a coordinator's disk. The result must be either harmless or a refusal to
//! start, never silent data loss.

use runyard_consensus::{MembershipChange, StartError};

use crate::coordinator_host::CoordinatorHost;
use crate::operator::SEATS_MAX;
use crate::world::World;

/// The fewest voters that keep a quorum after losing one.
const VOTERS_MIN: usize = 3;

impl World {
    /// Flips a random bit on a coordinator's disk. Returns `false` if the coordinator could not be
    /// replaced, or another one already needs replacing.
    pub(crate) fn rot(&mut self, peer: usize) -> bool {
        let is_member = |seat: &&CoordinatorHost| !seat.is_gone && self.laws.has(seat.id);
        let members: Vec<&CoordinatorHost> = self.seats.iter().filter(is_member).collect();
        let is_well = |seat: &&CoordinatorHost| {
            !seat.is_lost && seat.rot.as_ref().is_none_or(|file| seat.disk.bytes(file).is_err())
        };
        // Do not count a voter that is about to leave.
        let leaving = usize::from(matches!(self.goal, Some(MembershipChange::Remove(_))));
        let is_possible = self.laws.voters() >= VOTERS_MIN + leaving
            && members.iter().all(is_well)
            && members.iter().any(|seat| seat.id == self.seats[peer].id)
            && self.seats.len() < SEATS_MAX;
        if !is_possible {
            return false;
        }
        let seat = &mut self.seats[peer];
        let files = seat.disk.files();
        let Some((file, _)) = self.random.pick(&files).cloned() else { return false };
        let written = seat.disk.bytes(&file).unwrap_or_default();
        // Target the written part: most of a segment is empty, and corruption there does little
        // harm.
        let end = written.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 512);
        let byte = self.random.below(end.min(written.len()) as u64) as usize;
        if seat.disk.flip_bit(&file, byte, self.random.below(8) as u8).is_err() {
            return false;
        }
        seat.rot = Some(file);
        self.summary.rotten += 1;
        // The file is not read before the next start.
        if self.random.chance(500) {
            self.server_down(peer);
        }
        true
    }

    /// Checks that a coordinator that refused to start really has corruption, in the file that it
    /// names.
    pub(crate) fn refused_to_start(
        &mut self,
        peer: usize,
        error: &StartError,
    ) -> Result<(), String> {
        let seat = &mut self.seats[peer];
        let is_right = match (&seat.rot, error) {
            // The reserve file is renamed when it becomes a segment.
            (Some(rot), StartError::Corrupt { file, .. }) => {
                rot == file || rot.ends_with("reserve.log")
            }
            _ => false,
        };
        if !is_right {
            let rotten = seat.rot.as_ref().map_or("nothing".into(), |file| file.to_string_lossy());
            return Err(format!(
                "coordinator {} does not start, and {rotten} has rotted: {error}",
                seat.id
            ));
        }
        seat.is_lost = true;
        Ok(())
    }

    /// Returns the removal of a coordinator that will never come back, if there is one.
    pub(crate) fn lost_member(&self) -> Option<MembershipChange> {
        let is_replaced = |id| self.replacing.is_some_and(|replacing| replacing.old == id);
        let is_due =
            |seat: &&CoordinatorHost| seat.is_lost && !seat.is_gone && !is_replaced(seat.id);
        let lost = self.seats.iter().find(is_due)?;
        Some(MembershipChange::Remove(lost.id))
    }
}
