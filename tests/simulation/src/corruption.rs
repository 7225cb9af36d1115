//! Bits that flip at rest on a coordinator's disk. What comes of it is nothing, or a start that is refused: never a loss
//! that nobody hears of.

use runyard_consensus::{MembershipChange, StartError};

use crate::coordinator_host::CoordinatorHost;
use crate::operator::SEATS_MAX;
use crate::world::World;

/// Without one of them, the others still agree.
const VOTERS_MIN: usize = 3;

impl World {
    /// A bit flips somewhere on the disk of a coordinator; `false` if there is nobody who could take its place, or another
    /// one has to be replaced already.
    pub(crate) fn rot(&mut self, peer: usize) -> bool {
        let is_member = |seat: &&CoordinatorHost| !seat.is_gone && self.laws.has(seat.id);
        let members: Vec<&CoordinatorHost> = self.seats.iter().filter(is_member).collect();
        let is_well = |seat: &&CoordinatorHost| {
            !seat.is_lost && seat.rot.as_ref().is_none_or(|file| seat.disk.bytes(file).is_err())
        };
        // Who is about to leave is no help.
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
        // Most of a segment is empty, and damage there does little harm.
        let end = written.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 512);
        let byte = self.random.below(end.min(written.len()) as u64) as usize;
        if seat.disk.flip(&file, byte, self.random.below(8) as u8).is_err() {
            return false;
        }
        seat.rot = Some(file);
        self.summary.rotten += 1;
        // Nobody reads it before the next start.
        if self.random.chance(500) {
            self.server_down(peer);
        }
        true
    }

    /// A coordinator takes its disk for damaged: it must be, and where it says.
    pub(crate) fn refused_to_start(
        &mut self,
        peer: usize,
        error: &StartError,
    ) -> Result<(), String> {
        let seat = &mut self.seats[peer];
        let is_right = match (&seat.rot, error) {
            // The reserve becomes a segment under another name.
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

    /// A coordinator that has to be taken out, for it will not come back.
    pub(crate) fn lost_member(&self) -> Option<MembershipChange> {
        let is_replaced = |id| self.replacing.is_some_and(|replacing| replacing.old == id);
        let is_due =
            |seat: &&CoordinatorHost| seat.is_lost && !seat.is_gone && !is_replaced(seat.id);
        let lost = self.seats.iter().find(is_due)?;
        Some(MembershipChange::Remove(lost.id))
    }
}
