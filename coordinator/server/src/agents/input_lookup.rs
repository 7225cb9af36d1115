//! What mounts hold and which images tags name, as agents find it: so a stage that needs one is taken from the cache
//! like any other.
//!
//! For each stage of a run somebody looks who begins after its tasks could be resolved: what was found before may have
//! changed since. Stages that ask the same share a look; those that come while it is under way share the next. A tag is
//! looked up once for all stages of a run.

mod nodes;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use runyard_proto::agent::SurveyReport;
use runyard_scheduler::Demand;
use runyard_state::{StageRef, State};
use runyard_types::{Arch, Digest, ImageRef, ProjectName};
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::callbacks::PendingCallbacks;
use super::context::InputLookupContext;

/// What agents are asked about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FingerprintSubject {
    /// A host path, and whether it counts by its content. Stages of each project may read it as another user.
    Mount { project: ProjectName, path: String, content: bool },
    /// A container image that is named by a tag.
    Image(ImageRef),
}

impl fmt::Display for FingerprintSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mount { path, .. } => write!(f, "mount:{path}"),
            Self::Image(image) => write!(f, "the image {image}"),
        }
    }
}

/// What is known of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LookupStatus {
    /// An agent looks, or is about to be asked.
    Underway,
    Found(InputFingerprint),
    /// Why nobody can tell, in words for users.
    Unknown(String),
}

/// What an agent has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InputFingerprint {
    pub(crate) digest: Digest,
    /// Of its node, where that is known: an image may be another one elsewhere.
    pub(crate) arch: Option<Arch>,
}

/// The surveys that waiting stages have asked for.
#[derive(Debug, Default)]
pub(crate) struct FingerprintLookups {
    asked: Mutex<BTreeMap<(StageRef, FingerprintSubject), PendingLookup>>,
    /// There are new ones.
    more: Notify,
    pub(crate) tickets: PendingCallbacks<SurveyReport>,
}

#[derive(Debug)]
struct PendingLookup {
    survey: LookupStatus,
    demand: Demand,
    /// Whoever asks the agents has taken it up.
    taken_up: bool,
    /// Cancelled when the survey is forgotten.
    wanted: CancellationToken,
    _forgotten: DropGuard,
}

/// What stages want to know.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LookupQuery {
    subject: FingerprintSubject,
    /// Of the first of them, by which it is judged what nodes could run it.
    demand: Demand,
}

/// A question with those who had asked it when it was taken up; each has a token that is cancelled when it no longer
/// wants to know.
#[derive(Debug)]
struct LookupRound {
    question: LookupQuery,
    stages: Vec<(StageRef, CancellationToken)>,
}

impl LookupQuery {
    /// Whether the answer is also that of a stage with this demand.
    fn is_of(&self, subject: &FingerprintSubject, demand: &Demand) -> bool {
        let own = &self.demand;
        self.subject == *subject
            && (&own.resources, &own.network) == (&demand.resources, &demand.network)
            && (&own.mounts, own.container) == (&demand.mounts, demand.container)
    }
}

impl FingerprintLookups {
    /// What is known of the subject; the first question has it looked into, on nodes where the `demand` could be met.
    pub(crate) fn look(
        &self,
        stage: &StageRef,
        subject: &FingerprintSubject,
        demand: impl FnOnce() -> Demand,
    ) -> LookupStatus {
        self.with(|asked| {
            if let Some(known) = asked.get(&(stage.clone(), subject.clone())) {
                return known.survey.clone();
            }
            let wanted = CancellationToken::new();
            let new = PendingLookup {
                survey: LookupStatus::Underway,
                demand: demand(),
                taken_up: false,
                _forgotten: wanted.clone().drop_guard(),
                wanted,
            };
            asked.insert((stage.clone(), subject.clone()), new);
            self.more.notify_one();
            LookupStatus::Underway
        })
    }

    /// Forgets what no waiting stage needs any more: one that is to run again is looked into anew.
    pub(crate) fn keep_waiting(&self, state: &State) {
        self.with(|asked| asked.retain(|(stage, _), _| state.resolvable.contains(stage)));
    }

    /// What nobody has taken up yet, but for what is under way: a look that has begun may have missed a change.
    fn take_up(&self, underway: &[LookupQuery]) -> Vec<LookupRound> {
        let mut rounds: Vec<LookupRound> = Vec::new();
        self.with(|asked| {
            for ((stage, subject), one) in asked.iter_mut().filter(|(_, one)| !one.taken_up) {
                if underway.iter().any(|question| question.is_of(subject, &one.demand)) {
                    continue;
                }
                one.taken_up = true;
                let asker = (stage.clone(), one.wanted.clone());
                match rounds.iter_mut().find(|round| round.question.is_of(subject, &one.demand)) {
                    Some(round) => round.stages.push(asker),
                    None => {
                        let (subject, demand) = (subject.clone(), one.demand.clone());
                        let question = LookupQuery { subject, demand };
                        rounds.push(LookupRound { question, stages: vec![asker] });
                    }
                }
            }
        });
        rounds
    }

    /// Notes what was found, unless it was forgotten meanwhile.
    fn answer(
        &self,
        key: &(StageRef, FingerprintSubject),
        wanted: &CancellationToken,
        survey: LookupStatus,
    ) {
        self.with(|asked| {
            match asked.get_mut(key) {
                Some(one) if !wanted.is_cancelled() => one.survey = survey.clone(),
                _ => return,
            }
            if !matches!(key.1, FingerprintSubject::Image(_)) {
                return;
            }
            // Its run's other stages are to have the same image, also if the tag moves meanwhile.
            let (project, run, _) = &key.0;
            let others = asked.iter_mut().filter(|(other, one)| {
                other.1 == key.1 && (&other.0.0, &other.0.1) == (project, run) && !one.taken_up
            });
            for (_, one) in others {
                (one.survey, one.taken_up) = (survey.clone(), true);
            }
        });
    }

    fn with<T>(
        &self,
        f: impl FnOnce(&mut BTreeMap<(StageRef, FingerprintSubject), PendingLookup>) -> T,
    ) -> T {
        f(&mut self.asked.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Has agents look into what stages ask for, until `stop`.
pub(crate) async fn run(ctx: InputLookupContext, stop: CancellationToken) {
    let mut rounds = FuturesUnordered::new();
    let mut underway = Vec::new();
    loop {
        tokio::select! {
            // Cancel-safe: a token, a notice that is kept, and a set that keeps what has not ended.
            () = stop.cancelled() => return,
            () = ctx.surveys.more.notified() => {}
            Some(settled) = rounds.next() => underway.retain(|one| *one != settled),
        }
        for round in ctx.surveys.take_up(&underway) {
            underway.push(round.question.clone());
            rounds.push(settle(&ctx, round));
        }
    }
}

/// Finds out about one subject, and wakes who waits for it.
async fn settle(
    ctx: &InputLookupContext,
    LookupRound { question, stages }: LookupRound,
) -> LookupQuery {
    let nobody = join_all(stages.iter().map(|(_, wanted)| wanted.cancelled()));
    let found = tokio::select! {
        // Cancel-safe: the agent is told that nobody waits when it next says that it still looks.
        _ = nobody => return question,
        found = nodes::find_out(ctx, &question) => found,
    };
    let survey = match found {
        Ok(found) => LookupStatus::Found(found),
        Err(why) => {
            tracing::info!(subject = %question.subject, why, "no agent could tell");
            LookupStatus::Unknown(why)
        }
    };
    for (stage, wanted) in stages {
        ctx.surveys.answer(&(stage, question.subject.clone()), &wanted, survey.clone());
    }
    ctx.live.notify();
    question
}
