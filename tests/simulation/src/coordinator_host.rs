//! A coordinator's host: the disk and clocks that survive restarts.

use std::path::PathBuf;

use runyard_consensus::PeerId;
use runyard_consensus::sim::{CrashMode, SimDisk};
use runyard_state::STATE_VERSION;

use crate::clock::SimClock;
use crate::raft_invariants::ObservedLog;
use crate::random::SimRng;
use crate::server::SimServer;

#[derive(Debug)]
pub(crate) struct CoordinatorHost {
    pub(crate) id: PeerId,
    pub(crate) disk: SimDisk,
    pub(crate) clock: SimClock,
    /// Log entries between snapshots.
    pub(crate) snapshot_every: u64,
    /// `None` while the coordinator is down.
    pub(crate) server: Option<SimServer>,
    /// Incarnation number. Events scheduled by an earlier incarnation are dropped.
    pub(crate) life: u64,
    /// Whether the Raft tick timer runs, as it does when there are other members.
    pub(crate) ticks: bool,
    /// Maximum disk write latency in ms; `None` makes writes instant.
    pub(crate) slow_ms: Option<u64>,
    /// Whether a disk write of the pending data is scheduled.
    pub(crate) is_writing: bool,
    /// Whether a commit notification to peers is scheduled.
    pub(crate) is_telling: bool,
    /// The process is paused until this time; incoming events wait.
    pub(crate) paused_until: u64,
    /// Whether the last start failed, after the last fault was scheduled.
    pub(crate) start_failed: bool,
    /// Whether the coordinator has left the cluster.
    pub(crate) is_gone: bool,
    /// Whether it runs the newest binary rather than an earlier release.
    pub(crate) is_next: bool,
    /// The state version of that earlier release, which is the same for all coordinators.
    pub(crate) old_version: u32,
    /// A corrupted file on its disk; cleared once it has started with that file.
    pub(crate) rot: Option<PathBuf>,
    /// Whether disk corruption prevents it from starting, so that it must be replaced.
    pub(crate) is_lost: bool,
    /// The cluster generation in which it last started.
    pub(crate) generation: u64,
    pub(crate) seen: ObservedLog,
}

impl CoordinatorHost {
    /// Creates a host. `is_next` selects the newest binary.
    pub(crate) fn new(id: PeerId, is_next: bool, old_version: u32, random: &mut SimRng) -> Self {
        Self {
            id,
            disk: SimDisk::new(),
            clock: SimClock::draw(random),
            snapshot_every: *random.pick(&[10, 50, 400]).unwrap_or(&50),
            server: None,
            life: 0,
            ticks: false,
            slow_ms: None,
            is_writing: false,
            is_telling: false,
            paused_until: 0,
            start_failed: false,
            is_gone: false,
            is_next,
            old_version,
            rot: None,
            is_lost: false,
            generation: 1,
            seen: ObservedLog::default(),
        }
    }

    /// Returns the newest state version that its binary supports.
    pub(crate) fn knows(&self) -> u32 {
        if self.is_next { STATE_VERSION } else { self.old_version }
    }

    /// Returns whether the coordinator will never run again.
    pub(crate) fn is_over(&self) -> bool {
        self.is_gone || self.is_lost
    }

    /// Reduces the disk to what survives a process crash or power loss.
    pub(crate) fn crash(&mut self, random: &mut SimRng) {
        let plan = match random.below(4) {
            0 => CrashMode::KeepNothing,
            1 => CrashMode::KeepAll,
            _ => CrashMode::Seeded(random.below(u64::MAX)),
        };
        self.disk = self.disk.crash(&plan);
    }
}
