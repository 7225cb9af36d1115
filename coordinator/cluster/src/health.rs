//! Health data that peers piggyback on Raft messages.
//!
//! Applied index and free disk space are for operators. Eligibility to lead lets a leader that must
//! step down pick a successor.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use runyard_consensus::RaftStatus;
use runyard_proto::peer::Envelope;
use runyard_proto::v1::DiskRoom;
use tokio::time::Instant;

use crate::local_health::disks::DiskMonitor;

/// How often a peer sends its disk status.
const DISK_STATUS_INTERVAL: Duration = Duration::from_secs(2);
/// Health data older than this is ignored.
const HEALTH_AGE_MAX: Duration = Duration::from_secs(10);

/// A peer's applied index and disk status.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct PeerHealth {
    pub(crate) applied_index: u64,
    pub(crate) log_disk: Option<DiskRoom>,
    pub(crate) blobs_disk: Option<DiskRoom>,
}

impl PeerHealth {
    /// Returns this peer's health.
    pub(crate) fn local(status: &RaftStatus, disks: &DiskMonitor) -> Self {
        Self {
            applied_index: status.applied,
            log_disk: disks.wal_status(status.disk),
            blobs_disk: disks.blob_status(),
        }
    }
}

/// Adds this peer's health to the messages sent to one peer.
#[derive(Debug)]
pub(crate) struct HealthGossipSender {
    disks: Arc<DiskMonitor>,
    disks_sent_at: Option<Instant>,
}

impl HealthGossipSender {
    pub(crate) fn new(disks: Arc<DiskMonitor>) -> Self {
        Self { disks, disks_sent_at: None }
    }

    pub(crate) fn add_health(
        &mut self,
        envelope: &mut Envelope,
        status: &RaftStatus,
        can_lead: bool,
    ) {
        envelope.applied_index = status.applied;
        envelope.can_lead = Some(can_lead);

        if self
            .disks_sent_at
            .is_none_or(|disks_sent_at| disks_sent_at.elapsed() >= DISK_STATUS_INTERVAL)
        {
            self.disks_sent_at = Some(Instant::now());
            let PeerHealth { log_disk, blobs_disk, .. } = PeerHealth::local(status, &self.disks);
            envelope.log_disk = log_disk;
            envelope.blobs_disk = blobs_disk;
        }
    }
}

/// The latest health reported by each other peer.
#[derive(Debug, Default)]
pub(crate) struct PeerHealthTable(Mutex<BTreeMap<u64, PeerHealthEntry>>);

#[derive(Debug)]
struct PeerHealthEntry {
    reported_at: Instant,
    health: PeerHealth,
    can_lead: Option<bool>,
}

impl PeerHealthTable {
    pub(crate) fn record(&self, peer: u64, envelope: &Envelope, now: Instant) {
        // The sender has applied nothing yet.
        if envelope.applied_index == 0 {
            return;
        }

        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let can_lead = envelope.can_lead;
        let entry = entries.entry(peer).or_insert_with(|| PeerHealthEntry {
            reported_at: now,
            health: PeerHealth::default(),
            can_lead,
        });
        entry.reported_at = now;
        entry.can_lead = can_lead;

        let health = &mut entry.health;
        health.applied_index = envelope.applied_index;
        if envelope.log_disk.is_some() || envelope.blobs_disk.is_some() {
            health.log_disk.clone_from(&envelope.log_disk);
            health.blobs_disk.clone_from(&envelope.blobs_disk);
        }
    }

    /// Returns a peer's health, or `None` if it has not reported recently.
    pub(crate) fn health_of(&self, peer: u64, now: Instant) -> Option<PeerHealth> {
        self.read_recent_health(peer, now, |entry| entry.health.clone())
    }

    /// Returns whether a peer reports that it is able to lead. `None` if it does not report that,
    /// or has not reported recently.
    pub(crate) fn can_lead(&self, peer: u64, now: Instant) -> Option<bool> {
        self.read_recent_health(peer, now, |entry| entry.can_lead)?
    }

    fn read_recent_health<T>(
        &self,
        peer: u64,
        now: Instant,
        read: impl Fn(&PeerHealthEntry) -> T,
    ) -> Option<T> {
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries
            .get(&peer)
            .filter(|entry| now.duration_since(entry.reported_at) < HEALTH_AGE_MAX)
            .map(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_health_is_retained_while_peer_keeps_reporting() {
        let (told, now) = (PeerHealthTable::default(), Instant::now());
        let room = DiskRoom { state: "ok".into(), free_bytes: 7, ..DiskRoom::default() };
        let first =
            Envelope { applied_index: 3, log_disk: Some(room.clone()), ..Envelope::default() };
        told.record(2, &first, now);
        assert_eq!(told.can_lead(2, now), None, "it does not say");
        let second = Envelope { applied_index: 4, can_lead: Some(true), ..Envelope::default() };
        told.record(2, &second, now);
        assert_eq!(told.can_lead(2, now), Some(true));
        let health = PeerHealth { applied_index: 4, log_disk: Some(room), blobs_disk: None };
        assert_eq!(told.health_of(2, now), Some(health));
        told.record(3, &Envelope::default(), now);
        assert_eq!(told.health_of(3, now), None, "it does not say");
        assert_eq!(
            (told.health_of(2, now + HEALTH_AGE_MAX), told.can_lead(2, now + HEALTH_AGE_MAX)),
            (None, None)
        );
    }
}
