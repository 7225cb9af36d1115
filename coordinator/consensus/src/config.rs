//! Configuration of a Raft peer, and the hooks and transport that the caller supplies.

use std::{path::PathBuf, sync::Arc, time::Duration};

use crate::{
    core::{CoreConfig, CoreStatus, OutboundMessage},
    error::{FatalError, StartError},
    ids::{ClusterId, PeerId},
    log::writer::entry_bytes_limit,
    snapshot_transfer::SnapshotDownload,
};

/// Called once after a fatal error, when nothing may be written any more. The default hook aborts
/// the process.
pub type FatalHook = Arc<dyn Fn(&FatalError) + Send + Sync>;

/// Called when the leader or the term changes, on the thread that steps the core. Must return
/// quickly.
pub type LeaderHook = Arc<dyn Fn(&CoreStatus) + Send + Sync>;

/// Called on the WAL thread when entries become durable, with the write latency. Must return
/// quickly.
pub type WriteHook = Arc<dyn Fn(Duration) + Send + Sync>;

/// Delivers messages to other peers. An implementation may drop messages but must not block.
///
/// It is called by whichever thread steps the core, including from within `RaftHandle::propose` and
/// `RaftInputSender::receive`.
pub trait RaftTransport: Send + Sync + 'static {
    /// Sends or drops a message. If the message [offers a
    /// snapshot](OutboundMessage::offers_snapshot) and the recipient does not fetch it, the
    /// transport must call `RaftInputSender::report_snapshot_delivery`.
    fn send(&self, message: OutboundMessage);

    /// Starts downloading a snapshot from `from` in the background.
    fn fetch(&self, from: PeerId, download: SnapshotDownload);
}

/// Configuration of one Raft peer. Sizes are in bytes.
#[derive(Clone)]
pub struct RaftConfig {
    /// The peer's data directory, created by [`init`](crate::init).
    pub dir: PathBuf,
    /// The cluster that the directory must belong to.
    pub cluster_id: ClusterId,
    /// The peer that the directory must belong to.
    pub peer: PeerId,
    /// Raises the cluster's generation, which grows with every restore, to this value. `None`
    /// leaves it unchanged. A value below the directory's generation is rejected.
    pub generation: Option<u64>,
    /// Size of a WAL segment. An active segment and a reserve segment always exist.
    pub segment_bytes: u64,
    /// Number of applied entries that triggers a snapshot.
    pub snapshot_every_entries: u64,
    /// Lower and upper bound on the bytes of applied entries that trigger a snapshot, if
    /// `snapshot_every_entries` is not reached first.
    ///
    /// The threshold is the size of the last snapshot, clamped to these bounds. The log, which is
    /// also held in memory, thus stays small for a small state, and snapshots of a large state cost
    /// no more than the log does.
    pub snapshot_every_bytes: (u64, u64),
    /// Duration of a tick. The leader sends a heartbeat every second tick and is replaced after
    /// eight ticks of silence. A single-node cluster does not tick.
    pub tick: Duration,
    /// Maximum number of in-flight proposals.
    pub max_proposals: usize,
    /// Maximum total size of in-flight proposals.
    pub max_proposals_bytes: usize,
    /// Maximum size of an entry.
    pub max_entry_bytes: usize,
    /// Transport to the other peers. `None` in a single-node cluster.
    pub transport: Option<Arc<dyn RaftTransport>>,
    /// Called on a fatal error such as a disk failure. By default, aborts the process.
    pub on_fatal: FatalHook,
    /// Called when the leader or the term changes. Unset by default.
    pub on_leader: Option<LeaderHook>,
    /// Receives WAL write latencies. Unset by default.
    pub on_write: Option<WriteHook>,
}

impl RaftConfig {
    /// Returns the production defaults.
    pub fn new(dir: PathBuf, cluster_id: ClusterId, peer: PeerId) -> Self {
        Self {
            dir,
            cluster_id,
            peer,
            generation: None,
            segment_bytes: 8 << 20,
            snapshot_every_entries: 100_000,
            snapshot_every_bytes: (8 << 20, 64 << 20),
            tick: Duration::from_millis(50),
            max_proposals: 4_096,
            max_proposals_bytes: 32 << 20,
            max_entry_bytes: 1 << 20,
            transport: None,
            on_fatal: Arc::new(abort),
            on_leader: None,
            on_write: None,
        }
    }

    /// Returns the core's settings. `incarnation` is the number of times the peer has started.
    pub(crate) fn core_config(&self, incarnation: u64) -> CoreConfig {
        let max_uncommitted_bytes = (self.max_proposals_bytes as u64).max(1 << 20);
        let core = CoreConfig::new(self.peer, incarnation);
        CoreConfig { max_entry_bytes: self.max_entry_bytes, max_uncommitted_bytes, ..core }
    }

    pub(crate) fn check(&self) -> Result<(), StartError> {
        let invalid = |name, reason: String| Err(StartError::Config { name, reason });
        if self.peer.0 == 0 {
            return invalid("peer", "0 is not a valid peer ID".into());
        }

        check_segment_size(self.segment_bytes)?;
        let entry_limit = entry_bytes_limit(self.segment_bytes);
        if self.max_entry_bytes as u64 > entry_limit {
            return invalid(
                "max_entry_bytes",
                format!(
                    "{} bytes do not fit in a segment of {} bytes (the maximum is {entry_limit})",
                    self.max_entry_bytes, self.segment_bytes,
                ),
            );
        }

        let (min_bytes, max_bytes) = self.snapshot_every_bytes;
        if min_bytes > max_bytes {
            return invalid(
                "snapshot_every_bytes",
                format!("the minimum {min_bytes} exceeds the maximum {max_bytes}"),
            );
        }

        if self.max_proposals == 0 || self.tick.is_zero() || self.snapshot_every_entries == 0 {
            return invalid("max_proposals, tick, snapshot_every_entries", "must not be 0".into());
        }
        Ok(())
    }
}

/// Minimum segment size: enough for the initial metadata record and a few small entries.
const SEGMENT_BYTES_MIN: u64 = 32 << 10;
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

pub(crate) fn check_segment_size(bytes: u64) -> Result<(), StartError> {
    if (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&bytes) && bytes.is_multiple_of(4096) {
        return Ok(());
    }
    let reason = format!(
        "{bytes} is not a multiple of 4096 between {SEGMENT_BYTES_MIN} and {SEGMENT_BYTES_MAX}"
    );
    Err(StartError::Config { name: "segment_bytes", reason })
}

fn abort(fatal: &FatalError) {
    let mut chain = fatal.to_string();
    let mut cause = std::error::Error::source(fatal);
    while let Some(error) = cause {
        chain = format!("{chain}: {error}");
        cause = error.source();
    }

    tracing::error!(error = %chain, "fatal consensus error; aborting");
    // Logging may no longer work at this point, so also print the error to stderr.
    eprintln!("runyard: {chain}");
    std::process::abort();
}

impl std::fmt::Debug for RaftConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftConfig")
            .field("dir", &self.dir)
            .field("group", &self.cluster_id)
            .field("peer", &self.peer)
            .finish_non_exhaustive()
    }
}
