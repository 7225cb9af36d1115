//! Single-flight mount scans: concurrent requests for the same mount share one scan. That scan must
//! start after each of them arrived, because data read earlier may have changed since.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use runyard_remote::ListedFiles;
use runyard_runtime::Account;
use tokio::sync::watch;

use super::walk::{MountFingerprint, WalkProgress};

/// Maximum number of mounts scanned concurrently. A scan of a dead file server keeps its slot and
/// its thread.
const CONCURRENT_SCANS_MAX: usize = 16;

/// A mount's fingerprint, or the reason why it could not be computed.
pub(crate) type ScanResult = Result<MountFingerprint, String>;
/// Delivers a scan's result. The scan is abandoned once there are no receivers.
pub(super) type ScanResultSender = watch::Sender<Option<ScanResult>>;

/// A host path to scan, and whether to hash its contents or only its listing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScanTarget {
    pub(crate) path: PathBuf,
    pub(crate) hashes_content: bool,
    /// The user to read as, if not the agent's own. A file server may deny root, or everyone but
    /// the owner.
    pub(crate) user: Option<Account>,
    /// The only files that count, if the mount holds a dataset version.
    pub(crate) listed: Option<Arc<ListedFiles>>,
    /// Whether a stage has read the path without declaring it. It need not be an allowed mount then,
    /// because a host process can list it anyway.
    pub(crate) is_host_data: bool,
}

/// The scans in progress, with one queue per mount.
#[derive(Debug, Default)]
pub(super) struct ScanQueues(Mutex<BTreeMap<ScanTarget, ScanQueue>>);

#[derive(Debug)]
struct ScanQueue {
    progress: Arc<ScanProgress>,
    /// The result channel for requests that arrived after the current scan started.
    next: Option<ScanResultSender>,
}

/// The progress of the current scan of a mount.
#[derive(Debug, Default)]
pub(super) struct ScanProgress {
    pub(super) walk: WalkProgress,
    /// The sequence number of the current scan.
    sequence: AtomicU64,
}

/// A requester's position in a scan queue.
#[derive(Debug)]
pub(super) struct ScanTicket {
    pub(super) result: watch::Receiver<Option<ScanResult>>,
    pub(super) progress: Arc<ScanProgress>,
    sequence: u64,
}

impl ScanProgress {
    fn begin_next(&self) {
        self.walk.files.store(0, Ordering::Relaxed);
        self.walk.bytes.store(0, Ordering::Relaxed);
        self.sequence.fetch_add(1, Ordering::Relaxed);
    }
}

impl ScanTicket {
    /// Returns whether the scan that serves this ticket has started.
    pub(super) fn has_started(&self) -> bool {
        self.progress.sequence.load(Ordering::Relaxed) >= self.sequence
    }
}

impl ScanQueues {
    /// Joins the queue for `mount`. A caller that also gets a [`ScanResultSender`] must run the
    /// scan and then call [`Self::start_next_scan`]. Returns `None` if too many mounts are being
    /// scanned.
    pub(super) fn join(
        &self,
        mount: &ScanTarget,
    ) -> Option<(ScanTicket, Option<ScanResultSender>)> {
        self.with_queues(|queues| {
            if let Some(queue) = queues.get_mut(mount) {
                let next = queue.next.get_or_insert_with(|| watch::Sender::new(None));
                let sequence = queue.progress.sequence.load(Ordering::Relaxed) + 1;
                let ticket = ScanTicket {
                    result: next.subscribe(),
                    progress: Arc::clone(&queue.progress),
                    sequence,
                };
                return Some((ticket, None));
            }
            if queues.len() >= CONCURRENT_SCANS_MAX {
                return None;
            }

            let sender = watch::Sender::new(None);
            let progress = Arc::<ScanProgress>::default();
            let ticket = ScanTicket {
                result: sender.subscribe(),
                progress: Arc::clone(&progress),
                sequence: 0,
            };
            queues.insert(mount.clone(), ScanQueue { progress, next: None });
            Some((ticket, Some(sender)))
        })
    }

    /// Returns the result channel for the next scan of `mount`. If none was requested, removes the
    /// queue and returns `None`.
    pub(super) fn start_next_scan(&self, mount: &ScanTarget) -> Option<ScanResultSender> {
        self.with_queues(|queues| {
            let queue = queues.get_mut(mount)?;
            let next = queue.next.take();
            match next {
                Some(_) => queue.progress.begin_next(),
                None => drop(queues.remove(mount)),
            }
            next
        })
    }

    fn with_queues<T>(&self, f: impl FnOnce(&mut BTreeMap<ScanTarget, ScanQueue>) -> T) -> T {
        f(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(path: &str) -> ScanTarget {
        ScanTarget {
            path: path.into(),
            hashes_content: false,
            user: None,
            listed: None,
            is_host_data: false,
        }
    }

    #[test]
    fn requests_during_a_mount_scan_share_the_next_scan() {
        let queues = ScanQueues::default();
        let data = mount("/data");
        let (first, looks) = queues.join(&data).expect("a place");
        assert!(looks.is_some() && first.has_started());
        let (second, none) = queues.join(&data).expect("a place");
        assert!(none.is_none() && !second.has_started(), "what was seen by then may have changed");
        let (third, _) = queues.join(&data).expect("a place");
        assert!(second.result.same_channel(&third.result));
        assert!(!second.result.same_channel(&first.result));
        // A content scan of the same mount has its own queue, as another mount would.
        let read = ScanTarget { hashes_content: true, ..data.clone() };
        assert!(queues.join(&read).expect("a place").1.is_some());

        let next = queues.start_next_scan(&data).expect("two wait");
        assert!(second.has_started() && third.has_started());
        assert_eq!(next.receiver_count(), 2);
        assert!(queues.start_next_scan(&data).is_none());
        assert!(queues.join(&data).expect("a place").1.is_some(), "the line was over");
    }

    #[test]
    fn dead_file_servers_cost_a_bounded_number_of_threads() {
        let queues = ScanQueues::default();
        for number in 0..CONCURRENT_SCANS_MAX {
            assert!(queues.join(&mount(&format!("/dead/{number}"))).is_some());
        }
        assert!(queues.join(&mount("/data")).is_none());
        assert!(queues.join(&mount("/dead/0")).is_some(), "it is no further one");
        queues.start_next_scan(&mount("/dead/1"));
        assert!(queues.join(&mount("/data")).is_some());
    }
}
