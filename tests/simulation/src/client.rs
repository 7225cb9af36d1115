//! Simulated users: they submit with a key until they have an answer, cancel, retry, and read.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_state::{CancelRun, Command, IdempotencyKey, IdempotentCommand, RetryRun, SubmitRun};
use runyard_types::{Digest, ProjectName, RunName, Uid};

use crate::agent::next_of;
use crate::clock::START_MS;
use crate::pipelines;
use crate::random::SimRng;
use crate::wire::{UserOperation, UserRequest, UserResponse, UserResult};

/// Users who each wait for one answer at a time.
const USERS: usize = 3;
/// Who has no answer after this time asks again, elsewhere.
const REQUEST_TIMEOUT_MS: u64 = 6_000;
/// Whoever has tried for so long gives up: the key is too old by then.
const RETRY_DEADLINE_MS: u64 = 900_000;

/// All users.
#[derive(Debug, Default)]
pub(crate) struct SimClients {
    users: [SimUser; USERS],
    calls: u64,
    /// What was acknowledged.
    pub(crate) acknowledged: BTreeMap<Uid, RunName>,
}

#[derive(Debug, Default)]
struct SimUser {
    /// The coordinator that it asks.
    at: usize,
    pending: Option<PendingSubmission>,
    /// The last change that it has asked for, with its key.
    change: Option<IdempotentCommand>,
}

#[derive(Debug)]
struct PendingSubmission {
    submission: SubmitRun,
    since: u64,
    asked_at: u64,
    number: u64,
}

/// What users see of the world.
#[derive(Debug, Clone)]
pub(crate) struct ClientView {
    pub(crate) now: u64,
    pub(crate) peers: Range<usize>,
    /// The newest index that was applied anywhere.
    pub(crate) known: u64,
    /// A run that is over and did not succeed.
    pub(crate) failed: Option<RunName>,
    /// Whether somebody wants something new.
    pub(crate) new_work: bool,
}

impl SimClients {
    /// A user does something: the call, and whom it goes to.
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
            // As if its answer were lost.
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

    /// Somebody wants to see how things are, whoever answers.
    pub(crate) fn read(&mut self, sight: &ClientView, random: &mut SimRng) -> (usize, UserRequest) {
        self.calls += 1;
        let (number, asked) = (self.calls, UserOperation::Read { known: sight.known });
        let at = sight.peers.start + random.below(sight.peers.len() as u64) as usize;
        (at, UserRequest { user: 0, number, asked })
    }

    /// Somebody cancels a run, or wants it again.
    fn change(&self, failed: Option<RunName>, random: &mut SimRng) -> Option<Command> {
        let runs: Vec<&RunName> = self.acknowledged.values().rev().take(20).collect();
        let run = (*random.pick(&runs)?).clone();
        let (project, principal) = (ProjectName::default_project(), "ann".to_owned());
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

    /// An answer arrived, perhaps long after its user asked again.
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
                // Asked again at the next occasion.
                user.pending = Some(PendingSubmission { asked_at: 0, ..pending });
            }
            // One that is too old after a long outage is refused: the user gives it up.
            UserResult::Done | UserResult::Refused => {}
        }
    }

    /// Whether nobody waits for an answer.
    pub(crate) fn is_idle(&self) -> bool {
        self.users.iter().all(|user| user.pending.is_none())
    }
}

fn submission(now: u64, random: &mut SimRng) -> SubmitRun {
    let keys = random.below(1 << 60);
    let text = pipelines::ALL[random.below(pipelines::ALL.len() as u64) as usize];
    submission_of(text, "ann", now, keys)
}

/// `keys`: what is random in its key.
pub(crate) fn submission_of(text: &str, principal: &str, now: u64, keys: u64) -> SubmitRun {
    let parsed = runyard_pipeline::parse("runyard.yaml", text).expect("our own pipelines parse");
    SubmitRun {
        project: ProjectName::default_project(),
        idempotency: IdempotencyKey {
            principal: principal.into(),
            key: Uid(ulid::Ulid::from_parts(START_MS + now, u128::from(keys))),
            request: Digest::of(text.as_bytes()),
        },
        pipeline: parsed.pipeline,
        params: BTreeMap::new(),
        code_root: None,
        files: BTreeMap::new(),
        git: Default::default(),
        readers: BTreeMap::new(),
        no_cache: false,
        priority: 0,
        again: None,
    }
}
