//! Fingerprints of `mount:` inputs. The coordinator requests one before it places a stage, to look
//! for a cached result. The agent computes it again after the stage, to detect changes during the
//! run. Undeclared host data gets the same fingerprints. The protocol calls such a scan a survey.

mod allowlist;
mod entries;
mod listing;
mod network_fs;
mod single_flight;
#[cfg(test)]
mod tests;
mod walk;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{SurveyReport, SurveyRequest};
use runyard_remote::ListedFiles;
use runyard_runtime::Account;
use runyard_support::error_chain;
use runyard_types::Digest;
use tokio::time::Instant;

pub(crate) use allowlist::canonical_allowed_path;
pub(crate) use entries::swapped_ms;
pub(crate) use listing::fetch_listing;
use single_flight::{ScanQueues, ScanResultSender, ScanTicket};
pub(crate) use single_flight::{ScanResult, ScanTarget};
use walk::{MountFingerprint, WalkProgress};

use crate::client::AgentChannels;
use crate::fault::WorkerFailure;
use crate::stage_users::StageUsers;

/// Timeout for a scan that only lists files. A scan that reads contents may run as long as it makes
/// progress.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);
/// A file server that makes no progress for this long is considered dead.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between progress reports during a scan.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How long and how often a scan of host data, of which there can be many, tries to get a slot.
const SLOT_TIMEOUT: Duration = Duration::from_secs(10);
const SLOT_INTERVAL: Duration = Duration::from_millis(20);

/// Scans mounts, each on its own thread so that a dead file server blocks nothing else.
#[derive(Debug)]
pub(crate) struct MountScanner {
    queues: ScanQueues,
    /// The directories under which mounts are allowed.
    allowed: Vec<PathBuf>,
}

/// A caller's handle to a mount scan. The scan is abandoned once all handles are dropped.
#[derive(Debug)]
pub(crate) struct PendingScan {
    ticket: ScanTicket,
    hashes_content: bool,
    /// When the scan was first seen to be running.
    started_at: Option<Instant>,
    /// The latest sum of scanned files and bytes, and when it last changed.
    last_progress: (u64, Instant),
}

impl MountScanner {
    pub(crate) fn new(allowed: Vec<PathBuf>) -> Self {
        Self { queues: ScanQueues::default(), allowed }
    }

    /// Requests a scan of `mount` that starts no earlier than now.
    pub(crate) async fn request_scan(
        self: &Arc<Self>,
        mount: &ScanTarget,
    ) -> Result<PendingScan, String> {
        let deadline = Instant::now() + SLOT_TIMEOUT;
        let (ticket, sender) = loop {
            if let Some(joined) = self.queues.join(mount) {
                break joined;
            }
            if !mount.is_host_data || Instant::now() >= deadline {
                return Err("too many other mount scans are running or hung".to_owned());
            }
            tokio::time::sleep(SLOT_INTERVAL).await;
        };

        if let Some(sender) = sender {
            let (scanner, target) = (Arc::clone(self), mount.clone());
            let progress = Arc::clone(&ticket.progress);
            let run_scans = move || scanner.scan(&target, &progress.walk, sender);
            // Use a dedicated thread rather than the runtime's pool: the scan may never return.
            let thread = std::thread::Builder::new().name("survey".into()).spawn(run_scans);
            if let Err(error) = thread {
                // Empty the queue. Dropping its senders fails the requests that joined meanwhile.
                while self.queues.start_next_scan(mount).is_some() {}
                return Err(format!("failed to start the scan thread: {error}"));
            }
        }

        let last_progress = (0, Instant::now());
        Ok(PendingScan {
            ticket,
            hashes_content: mount.hashes_content,
            started_at: None,
            last_progress,
        })
    }

    /// Runs the requested scan, then any scans requested in the meantime.
    fn scan(&self, mount: &ScanTarget, progress: &WalkProgress, sender: ScanResultSender) {
        if let Some(Err(error)) = mount.user.as_ref().map(Account::assume_fs_identity) {
            tracing::warn!(%error, "failed to switch to the stage user; scanning mount as the agent's user");
        }

        let mut sender = Some(sender);
        while let Some(current) = sender {
            let is_awaited = || current.receiver_count() > 0;
            if is_awaited() {
                let walk_from = |root: PathBuf| {
                    let listed = mount.listed.as_deref();
                    walk::fingerprint(&root, mount.hashes_content, listed, progress, &is_awaited)
                        .map_err(|error| error_chain(&error))
                };
                let result = match mount.is_host_data.then(|| mount.path.canonicalize()) {
                    None => canonical_allowed_path(&mount.path, &self.allowed).and_then(walk_from),
                    Some(Ok(root)) => walk_from(root).map(|found| MountFingerprint {
                        changed_ms: found.changed_ms.max(Some(swapped_ms(&mount.path))),
                        ..found
                    }),
                    Some(Err(error)) if error.kind() == ErrorKind::NotFound => {
                        Ok(MountFingerprint {
                            digest: Digest::of(b""),
                            is_on_network_fs: false,
                            changed_ms: None,
                        })
                    }
                    Some(Err(error)) => Err(error.to_string()),
                };
                current.send_replace(Some(result));
            }
            sender = self.queues.start_next_scan(mount);
        }
    }
}

impl PendingScan {
    /// Waits for the result. Returns `None` if the scan is still running after `PROGRESS_INTERVAL`.
    ///
    /// # Cancel safety
    /// Cancel-safe: it only observes a value and a timer.
    pub(crate) async fn next(&mut self) -> Option<ScanResult> {
        let result = self.ticket.result.wait_for(Option::is_some);
        match tokio::time::timeout(PROGRESS_INTERVAL, result).await {
            Ok(Ok(result)) => return result.clone(),
            Ok(Err(_)) => return Some(Err("the scan was interrupted".into())),
            Err(_) => {}
        }

        let count = self.files() + self.bytes();
        let now = Instant::now();
        let (last_count, progressed_at) = &mut self.last_progress;
        if count != *last_count {
            (*last_count, *progressed_at) = (count, now);
        }
        let has_stalled = now - *progressed_at >= STALL_TIMEOUT;
        if self.ticket.has_started() {
            self.started_at.get_or_insert(now);
        }

        if !self.hashes_content
            && self.started_at.is_some_and(|start| now - start >= LISTING_TIMEOUT)
        {
            let files = self.files();
            let seconds = LISTING_TIMEOUT.as_secs();
            return Some(Err(format!("listing timed out after {seconds} s ({files} files)")));
        }

        has_stalled.then(|| Err(format!("the file system has not responded for {STALL_TIMEOUT:?}")))
    }

    fn files(&self) -> u64 {
        self.ticket.progress.walk.files.load(Ordering::Relaxed)
    }

    fn bytes(&self) -> u64 {
        self.ticket.progress.walk.bytes.load(Ordering::Relaxed)
    }
}

/// Scans a mount for the coordinator, sending progress reports and then the result. `listing`
/// fetches the files that count.
pub(crate) async fn handle_scan_request(
    scanner: &Arc<MountScanner>,
    users: &StageUsers,
    channels: &AgentChannels,
    request: SurveyRequest,
    listing: impl Future<Output = Result<Option<Arc<ListedFiles>>, WorkerFailure>>,
) {
    let user = users.for_project(&request.project).cloned();
    let mut client = AgentClient::new(channels.unary());
    let mut listing = std::pin::pin!(listing);
    let listed = loop {
        if let Ok(listed) = tokio::time::timeout(PROGRESS_INTERVAL, &mut listing).await {
            break listed.map_err(|failure| failure.reason);
        }
        let progress = SurveyReport { ticket: request.ticket.clone(), ..SurveyReport::default() };
        if !client.surveyed(progress).await.is_ok_and(|response| !response.get_ref().unwanted) {
            return;
        }
    };
    let (path, hashes_content) = (request.path.into(), request.content);
    let is_host_data = request.is_host_data;
    let mut pending = match listed {
        Ok(listed) => {
            scanner
                .request_scan(&ScanTarget { path, hashes_content, user, listed, is_host_data })
                .await
        }
        Err(reason) => Err(reason),
    };

    loop {
        let (result, files, bytes) = match &mut pending {
            Ok(pending) => (pending.next().await, pending.files(), pending.bytes()),
            Err(reason) => (Some(Err(reason.clone())), 0, 0),
        };
        let is_finished = result.is_some();
        let is_absent = matches!(&result, Some(Ok(found)) if found.changed_ms.is_none());
        let (digest, error_message, is_on_network_fs) = match result {
            None => Default::default(),
            Some(Ok(fingerprint)) => {
                (fingerprint.digest.to_string(), String::new(), fingerprint.is_on_network_fs)
            }
            Some(Err(reason)) => (String::new(), reason, false),
        };

        // Unlike a `ScanTicket`, this is the coordinator's ID for its request.
        let ticket = request.ticket.clone();
        let report = SurveyReport {
            ticket,
            digest,
            refused: error_message,
            files,
            bytes,
            shared: is_on_network_fs,
            is_absent,
            ..SurveyReport::default()
        };

        match client.surveyed(report).await {
            Ok(response) if !is_finished && !response.get_ref().unwanted => {}
            Ok(_) => return,
            Err(status) => {
                // The next leader repeats the request.
                tracing::debug!(%status, "failed to report mount scan");
                return;
            }
        }
    }
}

pub(crate) async fn scan(scanner: &Arc<MountScanner>, mount: &ScanTarget) -> ScanResult {
    let mut pending = scanner.request_scan(mount).await?;
    loop {
        if let Some(result) = pending.next().await {
            return result;
        }
    }
}
