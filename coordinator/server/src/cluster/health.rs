//! What each peer tells of itself: how far it is in the log and what its disks have left, for those who look after the
//! group, and whether it could lead, for a leader that can't. It goes with raft's messages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use runyard_consensus::RaftStatus;
use runyard_proto::peer::Envelope;
use runyard_proto::v1::DiskRoom;
use tokio::time::Instant;

use crate::admission::disks::DiskMonitor;

/// Between two times that a peer tells of its disks.
const INTERVAL: Duration = Duration::from_secs(2);
/// What was told so long ago says nothing of now.
const FRESH: Duration = Duration::from_secs(10);

/// How a peer is.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct PeerHealth {
    pub(super) applied_index: u64,
    pub(super) log_disk: Option<DiskRoom>,
    pub(super) blobs_disk: Option<DiskRoom>,
}

impl PeerHealth {
    /// That of this peer.
    pub(super) fn own(status: &RaftStatus, disks: &DiskMonitor) -> Self {
        Self {
            applied_index: status.applied,
            log_disk: disks.log(status.disk),
            blobs_disk: disks.blobs(),
        }
    }
}

/// Adds it to what goes to a peer.
#[derive(Debug)]
pub(super) struct HealthGossipSender {
    disks: Arc<DiskMonitor>,
    last: Option<Instant>,
}

impl HealthGossipSender {
    pub(super) fn new(disks: Arc<DiskMonitor>) -> Self {
        Self { disks, last: None }
    }

    pub(super) fn add(&mut self, envelope: &mut Envelope, status: &RaftStatus, can_lead: bool) {
        (envelope.applied_index, envelope.can_lead) = (status.applied, Some(can_lead));
        if self.last.is_none_or(|last| last.elapsed() >= INTERVAL) {
            self.last = Some(Instant::now());
            let PeerHealth { log_disk, blobs_disk, .. } = PeerHealth::own(status, &self.disks);
            (envelope.log_disk, envelope.blobs_disk) = (log_disk, blobs_disk);
        }
    }
}

/// What the others told last.
#[derive(Debug, Default)]
pub(super) struct PeerHealthTable(Mutex<BTreeMap<u64, PeerHealthEntry>>);

#[derive(Debug)]
struct PeerHealthEntry {
    at: Instant,
    health: PeerHealth,
    can_lead: Option<bool>,
}

impl PeerHealthTable {
    pub(super) fn note(&self, peer: u64, envelope: &Envelope, now: Instant) {
        // A program of before does not say.
        if envelope.applied_index == 0 {
            return;
        }
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let can_lead = envelope.can_lead;
        let last = all.entry(peer).or_insert_with(|| PeerHealthEntry {
            at: now,
            health: PeerHealth::default(),
            can_lead,
        });
        (last.at, last.can_lead) = (now, can_lead);
        let health = &mut last.health;
        health.applied_index = envelope.applied_index;
        if envelope.log_disk.is_some() || envelope.blobs_disk.is_some() {
            health.log_disk.clone_from(&envelope.log_disk);
            health.blobs_disk.clone_from(&envelope.blobs_disk);
        }
    }

    /// How a peer is, unless it was not heard lately.
    pub(super) fn of(&self, peer: u64, now: Instant) -> Option<PeerHealth> {
        self.lately(peer, now, |last| last.health.clone())
    }

    /// Whether a peer could lead, as it says itself. `None` where it does not say, or was not heard lately.
    pub(super) fn can_lead(&self, peer: u64, now: Instant) -> Option<bool> {
        self.lately(peer, now, |last| last.can_lead)?
    }

    fn lately<T>(
        &self,
        peer: u64,
        now: Instant,
        read: impl Fn(&PeerHealthEntry) -> T,
    ) -> Option<T> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&peer).filter(|last| now.duration_since(last.at) < FRESH).map(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_peer_told_is_known_while_it_is_heard() {
        let (told, now) = (PeerHealthTable::default(), Instant::now());
        let room = DiskRoom { state: "ok".into(), free_bytes: 7, rebuilt_ms: 0 };
        let first =
            Envelope { applied_index: 3, log_disk: Some(room.clone()), ..Envelope::default() };
        told.note(2, &first, now);
        assert_eq!(told.can_lead(2, now), None, "it does not say");
        let second = Envelope { applied_index: 4, can_lead: Some(true), ..Envelope::default() };
        told.note(2, &second, now);
        assert_eq!(told.can_lead(2, now), Some(true));
        let health = PeerHealth { applied_index: 4, log_disk: Some(room), blobs_disk: None };
        assert_eq!(told.of(2, now), Some(health));
        told.note(3, &Envelope::default(), now);
        assert_eq!(told.of(3, now), None, "it does not say");
        assert_eq!((told.of(2, now + FRESH), told.can_lead(2, now + FRESH)), (None, None));
    }
}
