//! Snapshots of the state at marker entries in the log. Peers compare their digests to detect state
//! divergence.
//!
//! A marker is an entry without commands. It changes nothing, so a binary that does not know
//! markers ignores it.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_state::State;
use runyard_types::Digest;
use tokio::sync::watch;

use super::{StateView, write_state};

/// An unclaimed snapshot is dropped after this many further entries, because it keeps the data that
/// they replaced in memory.
const RETAINED_FOR_ENTRIES: u64 = 10_000;
/// How long digest computation runs between pauses.
const WORK_SLICE: Duration = Duration::from_millis(4);
/// Length of each pause, as a multiple of the time worked.
const PAUSE_FACTOR: u32 = 3;
/// Maximum length of a pause. The measured work time may include time during which the thread was
/// descheduled.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Holds the snapshot at the newest marker until it is taken.
#[derive(Debug)]
pub struct ConsistencySnapshots(watch::Sender<Option<Arc<StateView>>>);

impl ConsistencySnapshots {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    pub(crate) fn put(&self, index: u64, state: State) {
        self.0.send_replace(Some(Arc::new(StateView { index, state: Arc::new(state) })));
    }

    /// Drops the snapshot if it is too old, given that all entries up to `index` are applied.
    pub(super) fn drop_if_stale(&self, index: u64) {
        self.0.send_if_modified(|newest| {
            newest.take_if(|view| view.index + RETAINED_FOR_ENTRIES < index).is_some()
        });
    }

    /// Takes the newest snapshot.
    pub(crate) fn take_newest(&self) -> Option<Arc<StateView>> {
        let mut taken = None;
        self.0.send_if_modified(|newest| {
            taken = newest.take();
            taken.is_some()
        });
        taken
    }

    /// Waits until this peer has reached the marker at `index` and takes its snapshot. Returns
    /// `None` if a newer marker replaced it, or if the peer skipped the marker by installing a Raft
    /// snapshot.
    pub async fn take(&self, index: u64) -> Option<Arc<StateView>> {
        let mut snapshots = self.0.subscribe();
        let has_reached_marker =
            |view: &Option<Arc<StateView>>| view.as_ref().is_some_and(|view| view.index >= index);
        drop(snapshots.wait_for(has_reached_marker).await.ok()?);

        let mut taken = None;
        self.0.send_if_modified(|newest| {
            taken = newest.take_if(|view| view.index == index);
            taken.is_some()
        });
        taken
    }
}

/// Computes the digest of a state in bounded memory. Throttled to a quarter of a core, because it
/// may take seconds and regular work has priority.
pub fn state_digest(state: &State) -> Digest {
    let throttled = ThrottledHasher { hasher: blake3::Hasher::new(), slice_start: Instant::now() };
    let mut out = BufWriter::with_capacity(1 << 16, throttled);
    write_state(state, &mut out)
        .expect("the state is serializable, and writing to a hasher cannot fail");

    let throttled = out.into_inner().map_err(|_| ()).expect("writing to a hasher cannot fail");
    Digest::from_bytes(*throttled.hasher.finalize().as_bytes())
}

struct ThrottledHasher {
    hasher: blake3::Hasher,
    slice_start: Instant,
}

impl Write for ThrottledHasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hasher.update(bytes);
        let worked = self.slice_start.elapsed();
        if worked > WORK_SLICE {
            std::thread::sleep((worked * PAUSE_FACTOR).min(PAUSE_MAX));
            self.slice_start = Instant::now();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
