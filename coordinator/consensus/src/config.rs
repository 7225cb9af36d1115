//! A peer's settings.

use std::{path::PathBuf, sync::Arc, time::Duration};

use crate::{
    core::{CoreConfig, CoreStatus, OutboundMessage},
    error::{FatalError, StartError},
    ids::{ClusterId, PeerId},
    log::writer::entry_max,
    snapshot_transfer::SnapshotDownload,
};

/// Called once when nothing may be written any more. The product's ends the process.
pub type FatalHook = Arc<dyn Fn(&FatalError) + Send + Sync>;

/// Called by whoever steps the core when the leader or the term is another one than before: must be quick.
pub type LeaderHook = Arc<dyn Fn(&CoreStatus) + Send + Sync>;

/// Called by the log's thread when entries are durable, with how long that took: must be quick.
pub type WriteHook = Arc<dyn Fn(Duration) + Send + Sync>;

/// Carries messages to other peers. It may lose them; it must not block. It is called by whoever steps the core: on any
/// thread, also within [`Handle::propose`](crate::RaftHandle::propose) and [`Inlet::receive`](crate::RaftInputSender::receive).
pub trait RaftTransport: Send + Sync + 'static {
    /// Sends one message, or drops it. One that [names a snapshot](OutboundMessage::names_snapshot) must be followed
    /// by [`Inlet::snapshot_sent`](crate::RaftInputSender::snapshot_sent) if its addressee does not fetch it.
    fn send(&self, envelope: OutboundMessage);

    /// Fetches a snapshot from a peer, elsewhere than here.
    fn fetch(&self, from: PeerId, download: SnapshotDownload);
}

/// The settings of one peer. Sizes are in bytes.
#[derive(Clone)]
pub struct RaftConfig {
    /// The peer's directory, made by [`init`](crate::init).
    pub dir: PathBuf,
    /// The group that the directory must belong to.
    pub group: ClusterId,
    /// The peer that the directory must belong to.
    pub peer: PeerId,
    /// Raises the group's generation to this; `None` leaves it. One below the directory's own is
    /// refused.
    pub generation: Option<u64>,
    /// The size of a log segment. One in use and one in reserve are always there.
    pub segment_bytes: u64,
    /// A snapshot is taken after so many entries.
    pub snapshot_every_entries: u64,
    /// Or after as many bytes of entries as the last snapshot has, but no fewer than the first number and no more than the
    /// second, whichever comes first. So the log, which is in memory, too, is small where the state is, and snapshots of a
    /// large state are no more work than the log.
    pub snapshot_every_bytes: (u64, u64),
    /// The length of a tick. A leader says in each second one that it lives, and is replaced when it was silent for
    /// eight; a group of one has none.
    pub tick: Duration,
    /// How many proposals may be under way.
    pub max_proposals: usize,
    /// How many bytes of them.
    pub max_proposals_bytes: usize,
    /// The largest entry.
    pub max_entry_bytes: usize,
    /// How messages reach other peers; `None` in a group of one.
    pub transport: Option<Arc<dyn RaftTransport>>,
    /// What to do when the disk failed; by default, the process aborts.
    pub on_fatal: FatalHook,
    /// Hears who leads; by default, nobody does.
    pub on_leader: Option<LeaderHook>,
    /// Hears how long the disk takes; by default, nobody does.
    pub on_write: Option<WriteHook>,
}

impl RaftConfig {
    /// The product's settings.
    pub fn new(dir: PathBuf, group: ClusterId, peer: PeerId) -> Self {
        Self {
            dir,
            group,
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

    pub(crate) fn core(&self, incarnation: u64) -> CoreConfig {
        let max_uncommitted_bytes = (self.max_proposals_bytes as u64).max(1 << 20);
        let core = CoreConfig::new(self.peer, incarnation);
        CoreConfig { max_entry_bytes: self.max_entry_bytes, max_uncommitted_bytes, ..core }
    }

    pub(crate) fn check(&self) -> Result<(), StartError> {
        let wrong = |name, why: String| Err(StartError::Config { name, why });
        if self.peer.0 == 0 {
            return wrong("peer", "0 is not a peer's id".into());
        }
        check_segment(self.segment_bytes)?;
        let largest = entry_max(self.segment_bytes);
        if self.max_entry_bytes as u64 > largest {
            return wrong(
                "max_entry_bytes",
                format!(
                    "{} bytes do not fit into a segment of {} (at most {largest} do)",
                    self.max_entry_bytes, self.segment_bytes,
                ),
            );
        }
        let (least, most) = self.snapshot_every_bytes;
        if least > most {
            return wrong("snapshot_every_bytes", format!("{least} is more than {most}"));
        }
        if self.max_proposals == 0 || self.tick.is_zero() || self.snapshot_every_entries == 0 {
            return wrong("max_proposals, tick, snapshot_every_entries", "none may be 0".into());
        }
        Ok(())
    }
}

/// The smallest segment: a head, and some small entries.
const SEGMENT_MIN: u64 = 32 << 10;
const SEGMENT_MAX: u64 = 1 << 30;

pub(crate) fn check_segment(bytes: u64) -> Result<(), StartError> {
    if (SEGMENT_MIN..=SEGMENT_MAX).contains(&bytes) && bytes.is_multiple_of(4096) {
        return Ok(());
    }
    let why = format!("{bytes} is not a multiple of 4096 from {SEGMENT_MIN} to {SEGMENT_MAX}");
    Err(StartError::Config { name: "segment_bytes", why })
}

fn abort(fatal: &FatalError) {
    let mut chain = fatal.to_string();
    let mut cause = std::error::Error::source(fatal);
    while let Some(error) = cause {
        chain = format!("{chain}: {error}");
        cause = error.source();
    }
    tracing::error!(error = %chain, "consensus stops the process");
    // The log may go nowhere by now; the last words must not.
    eprintln!("runyard: {chain}");
    std::process::abort();
}

impl std::fmt::Debug for RaftConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftConfig")
            .field("dir", &self.dir)
            .field("group", &self.group)
            .field("peer", &self.peer)
            .finish_non_exhaustive()
    }
}
