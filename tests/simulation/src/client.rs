//! Simulated users: they submit with a key until they have an answer, cancel, retry, and read.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_state::{CancelRun, Command, IdempotencyKey, IdempotentCommand, RetryRun, SubmitRun};
use runyard_types::{Digest, ProjectName, RunName, Uid};

use crate::agent::next_of;
use crate::clock::START_MS;
use crate::pipelines;
use crate::random::Random;
use crate::wire::{Answer, Asked, Call, Said};

/// Users who each wait for one answer at a time.
const USERS: usize = 3;
/// Who has no answer after this time asks again, elsewhere.
const PATIENCE_MS: u64 = 6_000;
/// Whoever has tried for so long gives up: the key is too old by then.
const GIVE_UP_MS: u64 = 900_000;

/// All users.
#[derive(Debug, Default)]
pub(crate) struct Client {
    users: [User; USERS],
    calls: u64,
    /// What was acknowledged.
    pub(crate) acknowledged: BTreeMap<Uid, RunName>,
}

#[derive(Debug, Default)]
struct User {
    /// The coordinator that it asks.
    at: usize,
    pending: Option<Pending>,
    /// The last change that it has asked for, with its key.
    change: Option<IdempotentCommand>,
}

#[derive(Debug)]
struct Pending {
    submission: SubmitRun,
    since: u64,
    asked_at: u64,
    number: u64,
}

/// What users see of the world.
#[derive(Debug, Clone)]
pub(crate) struct Sight {
    pub(crate) now: u64,
    pub(crate) peers: Range<usize>,
    /// The newest index that was applied anywhere.
    pub(crate) known: u64,
    /// A run that is over and did not succeed.
    pub(crate) failed: Option<RunName>,
    /// Whether somebody wants something new.
    pub(crate) new_work: bool,
}

impl Client {
    /// A user does something: the call, and whom it goes to.
    pub(crate) fn act(&mut self, sight: Sight, random: &mut Random) -> Option<(usize, Call)> {
        let Sight { now, peers, failed, new_work, .. } = sight;
        let who = random.below(USERS as u64) as usize;
        self.calls += 1;
        let number = self.calls;
        let user = &mut self.users[who];
        if user.pending.as_ref().is_some_and(|pending| pending.since + GIVE_UP_MS < now) {
            user.pending = None;
        }
        if let Some(pending) = &mut user.pending {
            if now < pending.asked_at + PATIENCE_MS {
                return None;
            }
            if pending.asked_at > 0 {
                user.at = next_of(&peers, user.at);
            }
            (pending.asked_at, pending.number) = (now, number);
            let asked = Asked::Submit(Box::new(pending.submission.clone()));
            return Some((user.at, Call { user: who, number, asked }));
        }
        let asked = match random.below(12) {
            _ if !new_work => return None,
            0..=3 => {
                let command = self.change(failed, random)?;
                let once = IdempotentCommand { key: Digest::of(&number.to_le_bytes()), command };
                Asked::Once(Box::new(self.users[who].change.insert(once).clone()))
            }
            // As if its answer were lost.
            4 => Asked::Once(Box::new(self.users[who].change.clone()?)),
            _ => {
                let submission = submission(now, random);
                let asked = Asked::Submit(Box::new(submission.clone()));
                let pending = Pending { submission, since: now, asked_at: now, number };
                self.users[who].pending = Some(pending);
                asked
            }
        };
        Some((self.users[who].at, Call { user: who, number, asked }))
    }

    /// Somebody wants to see how things are, whoever answers.
    pub(crate) fn read(&mut self, sight: &Sight, random: &mut Random) -> (usize, Call) {
        self.calls += 1;
        let (number, asked) = (self.calls, Asked::Read { known: sight.known });
        let at = sight.peers.start + random.below(sight.peers.len() as u64) as usize;
        (at, Call { user: 0, number, asked })
    }

    /// Somebody cancels a run, or wants it again.
    fn change(&self, failed: Option<RunName>, random: &mut Random) -> Option<Command> {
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
    pub(crate) fn hear(&mut self, answer: Answer) {
        let Answer { user, number, said } = answer;
        let user = &mut self.users[user];
        let Some(pending) = user.pending.take_if(|pending| pending.number == number) else {
            return;
        };
        match said {
            Said::Run(name) => {
                self.acknowledged.insert(pending.submission.idempotency.key, name);
            }
            Said::Elsewhere(hint) => {
                if let Some(peer) = hint {
                    user.at = peer.0 as usize - 1;
                }
                // Asked again at the next occasion.
                user.pending = Some(Pending { asked_at: 0, ..pending });
            }
            // One that is too old after a long outage is refused: the user gives it up.
            Said::Done | Said::Refused => {}
        }
    }

    /// Whether nobody waits for an answer.
    pub(crate) fn is_idle(&self) -> bool {
        self.users.iter().all(|user| user.pending.is_none())
    }
}

fn submission(now: u64, random: &mut Random) -> SubmitRun {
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
