//! Fingerprints of `mount:` inputs. The coordinator requests one before it places a stage, to look
//! for a cached result. The agent computes it again after the stage, to detect changes during the
//! run.

mod allowlist;
#[cfg(test)]
mod attribute_cache_tests;
mod entries;
mod network_fs;
mod single_flight;
mod walk;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{Input, SurveyReport, SurveyRequest};
use runyard_runtime::Account;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) use allowlist::canonical_allowed_path;
use single_flight::{ScanQueues, ScanResultSender, ScanTicket};
pub(crate) use single_flight::{ScanResult, ScanTarget};
use walk::WalkProgress;

use crate::client::AgentChannels;
use crate::fault::chain;
use crate::stage_users::StageUsers;

/// Timeout for a scan that only lists files. A scan that reads contents may run as long as it makes
/// progress.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);
/// A file server that makes no progress for this long is considered dead.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between progress reports during a scan.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Scans mounts, each on its own thread so that a dead file server blocks nothing else.
#[derive(Debug)]
pub(crate) struct MountScanner {
    lines: ScanQueues,
    /// The directories under which mounts are allowed.
    allowed: Vec<PathBuf>,
}

/// A caller's handle to a mount scan. The scan is abandoned once all handles are dropped.
#[derive(Debug)]
pub(crate) struct PendingScan {
    place: ScanTicket,
    content: bool,
    /// When the scan was first seen to be running.
    begun: Option<Instant>,
    /// The latest progress count, and when it last changed.
    moved: (u64, Instant),
}

impl MountScanner {
    pub(crate) fn new(allowed: Vec<PathBuf>) -> Self {
        Self { lines: ScanQueues::default(), allowed }
    }

    /// Requests a scan of `mount` that starts no earlier than now.
    pub(crate) fn begin(self: &Arc<Self>, mount: &ScanTarget) -> Result<PendingScan, String> {
        let (place, asked) =
            self.lines.enter(mount).ok_or("too many other mount scans are running or hung")?;
        if let Some(asked) = asked {
            let (scanner, one) = (Arc::clone(self), mount.clone());
            let progress = Arc::clone(&place.progress);
            let looking = move || scanner.scan(&one, &progress.seen, asked);
            // Use a dedicated thread rather than the runtime's pool: the scan may never return.
            let thread = std::thread::Builder::new().name("survey".into()).spawn(looking);
            if let Err(error) = thread {
                while self.lines.next(mount).is_some() {}
                return Err(format!("failed to start the scan thread: {error}"));
            }
        }
        let moved = (0, Instant::now());
        Ok(PendingScan { place, content: mount.content, begun: None, moved })
    }

    /// Runs the requested scan, then any scans requested in the meantime.
    fn scan(&self, mount: &ScanTarget, seen: &WalkProgress, asked: ScanResultSender) {
        if let Some(Err(error)) = mount.user.as_ref().map(Account::assume_fs_identity) {
            tracing::warn!(%error, "failed to switch to the stage user; scanning mount as the agent's user");
        }
        let mut asked = Some(asked);
        while let Some(one) = asked {
            let wanted = || one.receiver_count() > 0;
            if wanted() {
                let found = canonical_allowed_path(&mount.path, &self.allowed).and_then(|root| {
                    walk::find(&root, mount.content, seen, &wanted).map_err(|error| chain(&error))
                });
                one.send_replace(Some(found));
            }
            asked = self.lines.next(mount);
        }
    }
}

impl PendingScan {
    /// Waits for the result. Returns `None` if the scan is still running after `PROGRESS_INTERVAL`.
    ///
    /// # Cancel safety
    /// Cancel-safe: it only observes a value and a timer.
    pub(crate) async fn next(&mut self) -> Option<ScanResult> {
        let answer = self.place.answer.wait_for(Option::is_some);
        match tokio::time::timeout(PROGRESS_INTERVAL, answer).await {
            Ok(Ok(answer)) => return answer.clone(),
            Ok(Err(_)) => return Some(Err("the scan was interrupted".into())),
            Err(_) => {}
        }
        let (seen, now) = (self.files() + self.bytes(), Instant::now());
        if seen != self.moved.0 {
            self.moved = (seen, now);
        }
        if self.place.has_begun() {
            self.begun.get_or_insert(now);
        }
        let listed_for = self.begun.filter(|_| !self.content).map(|begun| now - begun);
        if listed_for.is_some_and(|time| time >= LISTING_TIMEOUT) {
            let (files, within) = (self.files(), LISTING_TIMEOUT.as_secs());
            return Some(Err(format!("listing timed out after {within} s ({files} files)")));
        }
        let silent = now - self.moved.1 >= STALL_TIMEOUT;
        silent.then(|| Err(format!("the file system has not responded for {STALL_TIMEOUT:?}")))
    }

    fn files(&self) -> u64 {
        self.place.progress.seen.files.load(Ordering::Relaxed)
    }

    fn bytes(&self) -> u64 {
        self.place.progress.seen.bytes.load(Ordering::Relaxed)
    }
}

/// Scans a mount for the coordinator, sending progress reports and then the result.
pub(crate) async fn handle_scan_request(
    scanner: &Arc<MountScanner>,
    users: &StageUsers,
    channels: &AgentChannels,
    request: SurveyRequest,
) {
    let user = users.of(&request.project).cloned();
    let mount = ScanTarget { path: request.path.into(), content: request.content, user };
    let mut client = AgentClient::new(channels.unary());
    let mut survey = scanner.begin(&mount);
    loop {
        let (answer, files, bytes) = match &mut survey {
            Ok(survey) => (survey.next().await, survey.files(), survey.bytes()),
            Err(why) => (Some(Err(why.clone())), 0, 0),
        };
        let is_over = answer.is_some();
        let (digest, refused, shared) = match answer {
            None => Default::default(),
            Some(Ok(found)) => (found.digest.to_string(), String::new(), found.shared),
            Some(Err(why)) => (String::new(), why, false),
        };
        let ticket = request.ticket.clone();
        let report = SurveyReport {
            ticket,
            digest,
            refused,
            files,
            bytes,
            shared,
            ..SurveyReport::default()
        };
        match client.surveyed(report).await {
            Ok(done) if !is_over && !done.get_ref().unwanted => {}
            Ok(_) => return,
            Err(status) => {
                // The next leader repeats the request.
                tracing::debug!(%status, "failed to report mount scan");
                return;
            }
        }
    }
}

/// The result of rescanning a stage's mounts after the stage has ended.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct MountVerification {
    /// Whether every mount still has the fingerprint that was used for the cache lookup.
    pub(crate) all: bool,
    /// Inputs for which it is unknown what the stage read: the mount changed, or was not rescanned.
    pub(crate) unsure: Vec<String>,
    /// A message for the user on why the result is not cached. Mounts without an earlier
    /// fingerprint do not set it.
    pub(crate) why: String,
}

/// Rescans the mounts of a finished stage, as the stage's user. Gives up when `skip_optional` is
/// cancelled, which means that other work is waiting for the worker's resources.
pub(crate) async fn verify_unchanged(
    scanner: &Arc<MountScanner>,
    user: Option<&Account>,
    inputs: &[Input],
    skip_optional: &CancellationToken,
) -> MountVerification {
    let mut held = MountVerification { all: true, ..MountVerification::default() };
    for input in inputs.iter().filter(|input| !input.mount.is_empty()) {
        if input.mount_digest.is_empty() {
            held.all = false;
            continue;
        }
        // One mismatch is enough; scanning the rest would only hold the resources longer.
        if held.why.is_empty() {
            let mount = ScanTarget {
                path: input.mount.clone().into(),
                content: input.mount_content,
                user: user.cloned(),
            };
            let looked = tokio::select! {
                // Cancel-safe: a token, and a scan that is abandoned when it has no waiters.
                () = skip_optional.cancelled() => Err("the scan was cancelled by a stop request".to_owned()),
                looked = scan(scanner, &mount) => looked,
            };
            let what = format!("input `{}` (`mount:{}`)", input.name, input.mount);
            held.why = match looked {
                Ok(found) if found.digest.to_string() == input.mount_digest => continue,
                Ok(_) => format!(
                    "{what} differs from its contents at the cache lookup: it has changed since, or is a \
                     different directory on this node. The result is not cached for later runs"
                ),
                Err(why) => format!(
                    "failed to verify that {what} is unchanged ({why}). The result is not cached for later runs"
                ),
            };
        }
        held.all = false;
        held.unsure.push(input.name.clone());
    }
    held
}

/// Returns whether a mount is known to differ from the fingerprint in its spec.
pub(crate) async fn has_changed(
    scanner: &Arc<MountScanner>,
    user: Option<&Account>,
    input: &Input,
) -> bool {
    let (path, content) = (input.mount.clone().into(), input.mount_content);
    let mount = ScanTarget { path, content, user: user.cloned() };
    !input.mount_digest.is_empty()
        && scan(scanner, &mount).await.is_ok_and(|now| now.digest.to_string() != input.mount_digest)
}

async fn scan(scanner: &Arc<MountScanner>, mount: &ScanTarget) -> ScanResult {
    let mut survey = scanner.begin(mount)?;
    loop {
        if let Some(answer) = survey.next().await {
            return answer;
        }
    }
}
