//! Simulated users. They retry submissions with an idempotency key until they get a response, and
//! cancel, retry and read runs.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_state::{CancelRun, Command, IdempotencyKey, IdempotentCommand, RetryRun, SubmitRun};
use runyard_types::{Digest, ProjectName, RunName, Uid};

use crate::agent::next_of;
use crate::clock::START_MS;
use crate::pipelines;
use crate::random::SimRng;
use crate::wire::{UserOperation, UserRequest, UserResponse, UserResult};

/// The name under which these users act. It always has the operator role.
pub(crate) const CLIENT_USER: &str = "ann";
/// Number of users; each waits for one response at a time.
const USERS: usize = 3;
/// After this timeout a user retries on another coordinator.
const REQUEST_TIMEOUT_MS: u64 = 6_000;
/// A user gives up after this long, since the idempotency key has expired by then.
const RETRY_DEADLINE_MS: u64 = 900_000;

/// All simulated users.
#[derive(Debug, Default)]
pub(crate) struct SimClients {
    users: [SimUser; USERS],
    calls: u64,
    /// Acknowledged submissions, by idempotency key.
    pub(crate) acknowledged: BTreeMap<Uid, RunName>,
}

#[derive(Debug, Default)]
struct SimUser {
    /// The coordinator that the user sends requests to.
    at: usize,
    pending: Option<PendingSubmission>,
    /// The user's last change request, with its idempotency key.
    change: Option<IdempotentCommand>,
}

#[derive(Debug)]
struct PendingSubmission {
    submission: SubmitRun,
    since: u64,
    asked_at: u64,
    number: u64,
}

/// The part of the simulation that users can see.
#[derive(Debug, Clone)]
pub(crate) struct ClientView {
    pub(crate) now: u64,
    pub(crate) peers: Range<usize>,
    /// The highest index applied by any coordinator.
    pub(crate) known: u64,
    /// A finished run that did not succeed.
    pub(crate) failed: Option<RunName>,
    /// Whether users may start new work.
    pub(crate) new_work: bool,
}

impl SimClients {
    /// Lets a random user act. Returns the target coordinator and the request.
    pub(crate) fn act(
        &mut self,
        sight: ClientView,
        random: &mut SimRng,
    ) -> Option<(usize, UserRequest)> {
        let ClientView { now, peers, failed, new_work, .. } = sight;
        let who = random.below(USERS as u64) as usize;
        self.calls += 1;
        let number = self.calls;
        let user = &mut self.users[who];
        if user.pending.as_ref().is_some_and(|pending| pending.since + RETRY_DEADLINE_MS < now) {
            user.pending = None;
        }
        if let Some(pending) = &mut user.pending {
            if now < pending.asked_at + REQUEST_TIMEOUT_MS {
                return None;
            }
            if pending.asked_at > 0 {
                user.at = next_of(&peers, user.at);
            }
            (pending.asked_at, pending.number) = (now, number);
            let asked = UserOperation::Submit(Box::new(pending.submission.clone()));
            return Some((user.at, UserRequest { user: who, number, asked }));
        }
        let asked = match random.below(12) {
            _ if !new_work => return None,
            0..=3 => {
                let command = self.change(failed, random)?;
                let once = IdempotentCommand { key: Digest::of(&number.to_le_bytes()), command };
                UserOperation::Once(Box::new(self.users[who].change.insert(once).clone()))
            }
            // Repeat the last change, as if its response had been lost.
            4 => UserOperation::Once(Box::new(self.users[who].change.clone()?)),
            _ => {
                let submission = submission(now, random);
                let asked = UserOperation::Submit(Box::new(submission.clone()));
                let pending = PendingSubmission { submission, since: now, asked_at: now, number };
                self.users[who].pending = Some(pending);
                asked
            }
        };
        Some((self.users[who].at, UserRequest { user: who, number, asked }))
    }

    /// Builds a read request for a random coordinator.
    pub(crate) fn read(&mut self, sight: &ClientView, random: &mut SimRng) -> (usize, UserRequest) {
        self.calls += 1;
        let (number, asked) = (self.calls, UserOperation::Read { known: sight.known });
        let at = sight.peers.start + random.below(sight.peers.len() as u64) as usize;
        (at, UserRequest { user: 0, number, asked })
    }

    /// Builds a command that cancels or retries a run.
    fn change(&self, failed: Option<RunName>, random: &mut SimRng) -> Option<Command> {
        let runs: Vec<&RunName> = self.acknowledged.values().rev().take(20).collect();
        let run = (*random.pick(&runs)?).clone();
        let (project, principal) = (ProjectName::default_project(), CLIENT_USER.to_owned());
        if let Some(run) = failed.filter(|_| random.chance(500)) {
            return Some(Command::RetryRun(RetryRun { project, run, stage: None, principal }));
        }
        Some(match random.chance(300) {
            true => {
                Command::CancelRun(CancelRun { project, run, reason: String::new(), principal })
            }
            false => Command::RetryRun(RetryRun { project, run, stage: None, principal }),
        })
    }

    /// Handles a response, which may arrive long after its user retried.
    pub(crate) fn hear(&mut self, answer: UserResponse) {
        let UserResponse { user, number, said } = answer;
        let user = &mut self.users[user];
        let Some(pending) = user.pending.take_if(|pending| pending.number == number) else {
            return;
        };
        match said {
            UserResult::Run(name) => {
                self.acknowledged.insert(pending.submission.idempotency.key, name);
            }
            UserResult::Elsewhere(hint) => {
                if let Some(peer) = hint {
                    user.at = peer.0 as usize - 1;
                }
                // Retry at the next opportunity.
                user.pending = Some(PendingSubmission { asked_at: 0, ..pending });
            }
            // A submission whose key expired during a long outage is rejected, and the user gives
            // up.
            UserResult::Done | UserResult::Refused => {}
        }
    }

    /// Returns whether no user is waiting for a response.
    pub(crate) fn is_idle(&self) -> bool {
        self.users.iter().all(|user| user.pending.is_none())
    }
}

fn submission(now: u64, random: &mut SimRng) -> SubmitRun {
    let keys = random.below(1 << 60);
    let text = pipelines::ALL[random.below(pipelines::ALL.len() as u64) as usize];
    submission_of(text, CLIENT_USER, now, keys)
}

/// Builds a submission of the pipeline `text`. `keys` is the random part of its idempotency key.
pub(crate) fn submission_of(text: &str, principal: &str, now: u64, keys: u64) -> SubmitRun {
    SubmitRun {
        project: ProjectName::default_project(),
        idempotency: IdempotencyKey {
            principal: principal.into(),
            key: Uid(ulid::Ulid::from_parts(START_MS + now, u128::from(keys))),
            request: Digest::of(text.as_bytes()),
        },
        // A history may start at an old state version, which lacks some of the parser's defaults.
        pipeline: runyard_test_state::stored_pipeline(text),
        params: BTreeMap::new(),
        code_root: None,
        files: BTreeMap::new(),
        git: Default::default(),
        param_readers: BTreeMap::new(),
        no_cache: false,
        priority: 0,
        resubmits: None,
        policy: Default::default(),
        pinned: BTreeMap::new(),
        data_trigger: None,
    }
}
