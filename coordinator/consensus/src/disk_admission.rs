//! Admission control for proposals, based on the WAL's free space, and the threshold for a slow
//! disk.

use std::time::Duration;

use crate::log::{ReserveState, WalCapacity, writer::entry_wal_bytes};

/// A leader whose oldest pending write is older than this transfers leadership with
/// `RaftInput::TransferLeadership`.
pub const SLOW_DISK_THRESHOLD: Duration = Duration::from_secs(1);

/// The free-space state of the WAL's disk. See F8 in `docs/reference/faults.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskState {
    /// There is enough free space.
    Ready,
    /// The WAL is using its reserve segment and cannot allocate the next one. Only commands that
    /// free space or finish work should be proposed.
    Reserve,
    /// The reserve is exhausted. Proposals are rejected until space is freed.
    ReadOnly,
}

/// Returns the space in the last segment that proposals may not use. It is kept for mandatory
/// writes: terms, votes, startup records, snapshot metadata and record overhead.
fn margin(segment_bytes: u64) -> u64 {
    (segment_bytes / 8).min(256 << 10)
}

/// Returns the disk state, given `queued_bytes` still to be written to the WAL.
pub(crate) fn state(capacity: WalCapacity, queued_bytes: u64, segment_bytes: u64) -> DiskState {
    if capacity.reserve != ReserveState::DiskFull {
        DiskState::Ready
    } else if capacity.segment_free_bytes
        >= queued_bytes + margin(segment_bytes) + entry_wal_bytes(0)
    {
        DiskState::Reserve
    } else {
        DiskState::ReadOnly
    }
}

/// The decision on whether an entry may be proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskAdmission {
    Yes,
    /// The decision depends on the allocation of the next segment, which is in progress.
    Wait,
    No,
}

/// Decides whether an entry of `entry_bytes` may be proposed, given `queued_bytes` still to be
/// written to the WAL.
pub(crate) fn decide(
    capacity: WalCapacity,
    queued_bytes: u64,
    segment_bytes: u64,
    entry_bytes: usize,
) -> DiskAdmission {
    let fits = capacity.segment_free_bytes
        >= queued_bytes + margin(segment_bytes) + entry_wal_bytes(entry_bytes);
    match capacity.reserve {
        ReserveState::Ready => DiskAdmission::Yes,
        _ if fits => DiskAdmission::Yes,
        ReserveState::Allocating => DiskAdmission::Wait,
        ReserveState::DiskFull => DiskAdmission::No,
    }
}
