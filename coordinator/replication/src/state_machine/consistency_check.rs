//! Copies of the state at markers in the log, by whose digests peers tell whether they have the same state.
//!
//! A marker is an entry without commands: it changes nothing, and a program that does not know it does nothing.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_state::State;
use runyard_types::Digest;
use tokio::sync::watch;

use super::{StateView, write_state};

/// A copy that nobody asked for is given up after so many further entries: it keeps in memory what they replaced.
const KEPT_ENTRIES: u64 = 10_000;
/// A digest is made in pieces of this length,
const WORK: Duration = Duration::from_millis(4);
/// with rests of so many times the same between them.
const REST: u32 = 3;
/// The longest rest: a thread may have been off its core, and not at work.
const REST_MAX: Duration = Duration::from_millis(100);

/// The copy of the newest marker, until somebody takes it.
#[derive(Debug)]
pub struct ConsistencySnapshots(watch::Sender<Option<Arc<StateView>>>);

impl ConsistencySnapshots {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    pub(crate) fn put(&self, index: u64, state: State) {
        self.0.send_replace(Some(Arc::new(StateView { index, state: Arc::new(state) })));
    }

    /// All up to `index` is applied.
    pub(super) fn let_go(&self, index: u64) {
        self.0.send_if_modified(|newest| {
            newest.take_if(|view| view.index + KEPT_ENTRIES < index).is_some()
        });
    }

    /// The newest copy.
    pub(crate) fn take_newest(&self) -> Option<Arc<StateView>> {
        let mut taken = None;
        self.0.send_if_modified(|newest| {
            taken = newest.take();
            taken.is_some()
        });
        taken
    }

    /// The copy at `index`, as soon as this peer has come that far. `None` where a newer one took its place, or it went by
    /// with a snapshot.
    pub async fn take(&self, index: u64) -> Option<Arc<StateView>> {
        let mut marks = self.0.subscribe();
        let is_there =
            |view: &Option<Arc<StateView>>| view.as_ref().is_some_and(|v| v.index >= index);
        drop(marks.wait_for(is_there).await.ok()?);
        let mut taken = None;
        self.0.send_if_modified(|newest| {
            taken = newest.take_if(|view| view.index == index);
            taken.is_some()
        });
        taken
    }
}

/// The digest of a state, in bounded memory and on a quarter of a core: it may take seconds, and work comes first.
pub fn state_digest(state: &State) -> Digest {
    let (hasher, began) = (blake3::Hasher::new(), Instant::now());
    let mut out = BufWriter::with_capacity(1 << 16, ThrottledHasher { hasher, began });
    write_state(state, &mut out).expect("a state has a form, and a hasher takes all");
    let unhurried = out.into_inner().map_err(|_| ()).expect("a hasher takes all");
    Digest::from_bytes(*unhurried.hasher.finalize().as_bytes())
}

struct ThrottledHasher {
    hasher: blake3::Hasher,
    began: Instant,
}

impl Write for ThrottledHasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hasher.update(bytes);
        let worked = self.began.elapsed();
        if worked > WORK {
            std::thread::sleep((worked * REST).min(REST_MAX));
            self.began = Instant::now();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
