//! The place of one coordinator: its disk and clocks, which outlive each of its lives.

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
    /// Entries between two snapshots.
    pub(crate) snapshot_every: u64,
    /// `None` while it is down.
    pub(crate) server: Option<SimServer>,
    /// Counts its lives: what a dead one had planned does not happen.
    pub(crate) life: u64,
    /// Its clock ticks for consensus, as it does where there are others.
    pub(crate) ticks: bool,
    /// Its disk takes up to so many ms for what is written; `None`: no time.
    pub(crate) slow_ms: Option<u64>,
    /// The disk is about to come to what waits.
    pub(crate) is_writing: bool,
    /// It is about to tell others what is committed.
    pub(crate) is_telling: bool,
    /// Until then it stands still, and what comes waits.
    pub(crate) paused_until: u64,
    /// Its last start failed, and that after the last fault was planned.
    pub(crate) start_failed: bool,
    /// It has left the group.
    pub(crate) is_gone: bool,
    /// Its program is the newest, not the one before.
    pub(crate) is_next: bool,
    /// A file that has rotted on its disk, until it has started with it.
    pub(crate) rot: Option<PathBuf>,
    /// Its disk is damaged, so it does not start: a new one has to take its place.
    pub(crate) is_lost: bool,
    /// In which it last began.
    pub(crate) generation: u64,
    pub(crate) seen: ObservedLog,
}

impl CoordinatorHost {
    /// `is_next`: whether its program is the newest.
    pub(crate) fn new(id: PeerId, is_next: bool, random: &mut SimRng) -> Self {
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
            rot: None,
            is_lost: false,
            generation: 1,
            seen: ObservedLog::default(),
        }
    }

    /// The newest state version that its program knows.
    pub(crate) fn knows(&self) -> u32 {
        STATE_VERSION - u32::from(!self.is_next)
    }

    /// Whether it will ever run again.
    pub(crate) fn is_over(&self) -> bool {
        self.is_gone || self.is_lost
    }

    /// What its disk still has after the process ended, and perhaps the power with it.
    pub(crate) fn crash(&mut self, random: &mut SimRng) {
        let plan = match random.below(4) {
            0 => CrashMode::KeepNothing,
            1 => CrashMode::KeepAll,
            _ => CrashMode::Seeded(random.below(u64::MAX)),
        };
        self.disk = self.disk.crash(&plan);
    }
}
