//! Fingerprints of `mount:` inputs. The coordinator requests one before it places a stage, to look
//! for a cached result. The agent computes it again after the stage, to detect a change meanwhile.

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

pub(crate) use allowlist::real_path;
use single_flight::{ScanQueues, ScanResultSender, ScanTicket};
pub(crate) use single_flight::{ScanResult, ScanTarget};
use walk::WalkProgress;

use crate::client::AgentChannels;
use crate::fault::chain;
use crate::stage_users::StageUsers;

/// A listing that takes longer is not worth its wait. Reading may take as long as there is something to read.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);
/// A file server that has not answered for so long is taken for dead.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How often it is told that the look goes on.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Looks into mounts, each by a thread of its own: a file server that is dead holds up nothing else.
#[derive(Debug)]
pub(crate) struct MountScanner {
    lines: ScanQueues,
    /// The folders that mounts may lie in.
    allowed: Vec<PathBuf>,
}

/// A look at a mount that somebody waits for; it is given up once they are all gone.
#[derive(Debug)]
pub(crate) struct PendingScan {
    place: ScanTicket,
    content: bool,
    /// When the look began.
    begun: Option<Instant>,
    /// What had been seen when something was seen last.
    moved: (u64, Instant),
}

impl MountScanner {
    pub(crate) fn new(allowed: Vec<PathBuf>) -> Self {
        Self { lines: ScanQueues::default(), allowed }
    }

    /// Has a mount looked into, from now on.
    pub(crate) fn begin(self: &Arc<Self>, mount: &ScanTarget) -> Result<PendingScan, String> {
        let (place, asked) = self
            .lines
            .enter(mount)
            .ok_or("too many other mounts are being looked into, or do not answer")?;
        if let Some(asked) = asked {
            let (scanner, one) = (Arc::clone(self), mount.clone());
            let progress = Arc::clone(&place.progress);
            let looking = move || scanner.scan(&one, &progress.seen, asked);
            // None of the runtime's: it may never end.
            let thread = std::thread::Builder::new().name("survey".into()).spawn(looking);
            if let Err(error) = thread {
                while self.lines.next(mount).is_some() {}
                return Err(format!("no thread can be started: {error}"));
            }
        }
        let moved = (0, Instant::now());
        Ok(PendingScan { place, content: mount.content, begun: None, moved })
    }

    /// Looks for whoever has asked, and for those who do meanwhile.
    fn scan(&self, mount: &ScanTarget, seen: &WalkProgress, asked: ScanResultSender) {
        if let Some(Err(error)) = mount.user.as_ref().map(Account::read_from_now_on) {
            tracing::warn!(%error, "a mount is looked into as the agent's own user");
        }
        let mut asked = Some(asked);
        while let Some(one) = asked {
            let wanted = || one.receiver_count() > 0;
            if wanted() {
                let found = real_path(&mount.path, &self.allowed).and_then(|root| {
                    walk::find(&root, mount.content, seen, &wanted).map_err(|error| chain(&error))
                });
                one.send_replace(Some(found));
            }
            asked = self.lines.next(mount);
        }
    }
}

impl PendingScan {
    /// The answer; `None` when it still goes on after a while.
    ///
    /// # Cancel safety
    /// It observes a value and a clock.
    pub(crate) async fn next(&mut self) -> Option<ScanResult> {
        let answer = self.place.answer.wait_for(Option::is_some);
        match tokio::time::timeout(PROGRESS_INTERVAL, answer).await {
            Ok(Ok(answer)) => return answer.clone(),
            Ok(Err(_)) => return Some(Err("looking into it broke off".into())),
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
            return Some(Err(format!("it could not be listed within {within} s ({files} files)")));
        }
        let silent = now - self.moved.1 >= STALL_TIMEOUT;
        silent.then(|| Err(format!("its file system does not answer for {STALL_TIMEOUT:?}")))
    }

    fn files(&self) -> u64 {
        self.place.progress.seen.files.load(Ordering::Relaxed)
    }

    fn bytes(&self) -> u64 {
        self.place.progress.seen.bytes.load(Ordering::Relaxed)
    }
}

/// Answers the coordinator, and tells it meanwhile that the look goes on.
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
        let report = SurveyReport { ticket, digest, refused, files, bytes, shared, passing: false };
        match client.surveyed(report).await {
            Ok(done) if !is_over && !done.get_ref().unwanted => {}
            Ok(_) => return,
            Err(status) => {
                // Whoever leads next asks anew.
                tracing::debug!(%status, "nobody took what a mount holds");
                return;
            }
        }
    }
}

/// What became of the mounts of a stage until its end.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct MountVerification {
    /// All hold what the group knew of them when it looked for equal work.
    pub(crate) all: bool,
    /// Inputs of which it is not known what was read: their mount held something else, or was not looked at again.
    pub(crate) unsure: Vec<String>,
    /// Why the result is not for others, in words for its user. Mounts that the group knew nothing of are no matter.
    pub(crate) why: String,
}

/// Looks into the mounts of a stage that has ended, as its user, until `skip_optional`: then somebody waits for its room.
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
        // One is enough: to look at the others would only keep the room.
        if held.why.is_empty() {
            let mount = ScanTarget {
                path: input.mount.clone().into(),
                content: input.mount_content,
                user: user.cloned(),
            };
            let looked = tokio::select! {
                // Cancel-safe: a token, and a look that is given up when nobody waits for it.
                () = skip_optional.cancelled() => Err("it was asked to stop meanwhile".to_owned()),
                looked = scan(scanner, &mount) => looked,
            };
            let what = format!("the input `{}` (`mount:{}`)", input.name, input.mount);
            held.why = match looked {
                Ok(found) if found.digest.to_string() == input.mount_digest => continue,
                Ok(_) => format!(
                    "{what} did not hold here what it held when the run looked for equal work: it was changed \
                     meanwhile, or is another folder on this node. The result is not used again for later runs"
                ),
                Err(why) => format!(
                    "whether {what} stayed as it was could not be told ({why}). The result is not used again for \
                     later runs"
                ),
            };
        }
        held.all = false;
        held.unsure.push(input.name.clone());
    }
    held
}

async fn scan(scanner: &Arc<MountScanner>, mount: &ScanTarget) -> ScanResult {
    let mut survey = scanner.begin(mount)?;
    loop {
        if let Some(answer) = survey.next().await {
            return answer;
        }
    }
}
