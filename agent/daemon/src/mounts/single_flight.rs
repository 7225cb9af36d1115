//! Who asks for the same mount at the same time shares one look at it, which has to begin after each had asked: what
//! had been read before may have changed since.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use runyard_runtime::Account;
use tokio::sync::watch;

use super::walk::{MountFingerprint, WalkProgress};

/// Mounts that are looked into at the same time. One whose file server is dead keeps its place, and its thread.
const CONCURRENT_SCANS_MAX: usize = 16;

/// What was found, or why that can't be told.
pub(crate) type ScanResult = Result<MountFingerprint, String>;
/// Who looks says the answer by this; it is over when nobody waits for it.
pub(super) type ScanResultSender = watch::Sender<Option<ScanResult>>;

/// A path of the host, and whether its bytes count or its listing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScanTarget {
    pub(crate) path: PathBuf,
    pub(crate) content: bool,
    /// Who reads it, if not the agent's own user: a file server may refuse root, and others than its owner.
    pub(crate) user: Option<Account>,
}

/// The mounts that are looked into.
#[derive(Debug, Default)]
pub(super) struct ScanQueues(Mutex<BTreeMap<ScanTarget, ScanQueue>>);

#[derive(Debug)]
struct ScanQueue {
    progress: Arc<ScanProgress>,
    /// Of those who came after the look had begun that is under way.
    next: Option<ScanResultSender>,
}

/// How it goes with the looks at a mount.
#[derive(Debug, Default)]
pub(super) struct ScanProgress {
    pub(super) seen: WalkProgress,
    /// The number of the look that is under way.
    turn: AtomicU64,
}

/// A place in a line.
#[derive(Debug)]
pub(super) struct ScanTicket {
    pub(super) answer: watch::Receiver<Option<ScanResult>>,
    pub(super) progress: Arc<ScanProgress>,
    turn: u64,
}

impl ScanProgress {
    fn begin_next(&self) {
        self.seen.files.store(0, Ordering::Relaxed);
        self.seen.bytes.store(0, Ordering::Relaxed);
        self.turn.fetch_add(1, Ordering::Relaxed);
    }
}

impl ScanTicket {
    /// Whether the look has begun whose answer this one gets.
    pub(super) fn has_begun(&self) -> bool {
        self.progress.turn.load(Ordering::Relaxed) >= self.turn
    }
}

impl ScanQueues {
    /// Takes a place. Whoever gets an [`ScanResultSender`] besides has to look, and then to ask who is [`next`](Self::next).
    /// `None`: there are too many lines.
    pub(super) fn enter(
        &self,
        mount: &ScanTarget,
    ) -> Option<(ScanTicket, Option<ScanResultSender>)> {
        self.with(|lines| {
            if let Some(line) = lines.get_mut(mount) {
                let next = line.next.get_or_insert_with(|| watch::Sender::new(None));
                let turn = line.progress.turn.load(Ordering::Relaxed) + 1;
                let place = ScanTicket {
                    answer: next.subscribe(),
                    progress: Arc::clone(&line.progress),
                    turn,
                };
                return Some((place, None));
            }
            if lines.len() >= CONCURRENT_SCANS_MAX {
                return None;
            }
            let (asked, progress) = (watch::Sender::new(None), Arc::<ScanProgress>::default());
            let place =
                ScanTicket { answer: asked.subscribe(), progress: Arc::clone(&progress), turn: 0 };
            lines.insert(mount.clone(), ScanQueue { progress, next: None });
            Some((place, Some(asked)))
        })
    }

    /// Who is to be answered by the next look; without one, the line is gone.
    pub(super) fn next(&self, mount: &ScanTarget) -> Option<ScanResultSender> {
        self.with(|lines| {
            let line = lines.get_mut(mount)?;
            let next = line.next.take();
            match next {
                Some(_) => line.progress.begin_next(),
                None => drop(lines.remove(mount)),
            }
            next
        })
    }

    fn with<T>(&self, f: impl FnOnce(&mut BTreeMap<ScanTarget, ScanQueue>) -> T) -> T {
        f(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(path: &str) -> ScanTarget {
        ScanTarget { path: path.into(), content: false, user: None }
    }

    #[test]
    fn who_comes_while_one_looks_shares_the_next_look() {
        let lines = ScanQueues::default();
        let data = mount("/data");
        let (first, looks) = lines.enter(&data).expect("a place");
        assert!(looks.is_some() && first.has_begun());
        let (second, none) = lines.enter(&data).expect("a place");
        assert!(none.is_none() && !second.has_begun(), "what was seen by then may have changed");
        let (third, _) = lines.enter(&data).expect("a place");
        assert!(second.answer.same_channel(&third.answer));
        assert!(!second.answer.same_channel(&first.answer));
        // Another mount, and the same one by its content, are no concern of theirs.
        let read = ScanTarget { content: true, ..data.clone() };
        assert!(lines.enter(&read).expect("a place").1.is_some());

        let next = lines.next(&data).expect("two wait");
        assert!(second.has_begun() && third.has_begun());
        assert_eq!(next.receiver_count(), 2);
        assert!(lines.next(&data).is_none());
        assert!(lines.enter(&data).expect("a place").1.is_some(), "the line was over");
    }

    #[test]
    fn dead_file_servers_cost_a_bounded_number_of_threads() {
        let lines = ScanQueues::default();
        for number in 0..CONCURRENT_SCANS_MAX {
            assert!(lines.enter(&mount(&format!("/dead/{number}"))).is_some());
        }
        assert!(lines.enter(&mount("/data")).is_none());
        assert!(lines.enter(&mount("/dead/0")).is_some(), "it is no further one");
        lines.next(&mount("/dead/1"));
        assert!(lines.enter(&mount("/data")).is_some());
    }
}
