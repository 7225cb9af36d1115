//! Whether the disk can take more, and soon enough.

use std::time::Duration;

use crate::log::{ReserveState, WalCapacity, writer::entry_cost};

/// A leader whose oldest write is older than this lets another lead: [`Input::HandOver`](crate::RaftInput::HandOver).
pub const SLOW_DISK: Duration = Duration::from_secs(1);

/// What the log's disk allows (RELIABILITY F8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskState {
    /// All is well.
    Ready,
    /// The log is in its reserve and the next segment cannot be made: only what frees room or
    /// ends work should be proposed.
    Reserve,
    /// The reserve is used up: nothing is proposed until there is room.
    ReadOnly,
}

/// Kept free of proposals in the last segment, for what must be written all the same: terms,
/// votes, starts, snapshots' names, and a record's own bytes.
fn margin(segment_bytes: u64) -> u64 {
    (segment_bytes / 8).min(256 << 10)
}

/// The disk's state with `queued` bytes of log still to be written.
pub(crate) fn state(room: WalCapacity, queued: u64, segment_bytes: u64) -> DiskState {
    if room.reserve != ReserveState::Refused {
        DiskState::Ready
    } else if room.segment_left >= queued + margin(segment_bytes) + entry_cost(0) {
        DiskState::Reserve
    } else {
        DiskState::ReadOnly
    }
}

/// Whether an entry may be proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskAdmission {
    Yes,
    /// That depends on whether the next segment can be made: soon known.
    Wait,
    No,
}

/// Whether an entry of `bytes` may be proposed with `queued` bytes of log still to be written.
pub(crate) fn admits(
    room: WalCapacity,
    queued: u64,
    segment_bytes: u64,
    bytes: usize,
) -> DiskAdmission {
    let fits = room.segment_left >= queued + margin(segment_bytes) + entry_cost(bytes);
    match room.reserve {
        ReserveState::Ready => DiskAdmission::Yes,
        _ if fits => DiskAdmission::Yes,
        ReserveState::Making => DiskAdmission::Wait,
        ReserveState::Refused => DiskAdmission::No,
    }
}
