//! Asks agents for mount fingerprints, image digests and git commits, so that stages that use a
//! mount, an image tag or a git branch can be cached like any other.
//!
//! Each stage of a run gets a lookup that starts after its tasks became resolvable, because an
//! earlier result may be stale. Stages with the same query share a lookup; stages that arrive while
//! it is in progress share the next one. An image tag is resolved once for all stages of a run.

mod git;
mod nodes;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use runyard_pipeline::git_requirements::without_credentials;
use runyard_proto::agent::SurveyReport;
use runyard_scheduler::Demand;
use runyard_state::{StageRef, State};
use runyard_types::{Arch, Digest, ImageRef, ProjectName};
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

pub(crate) use self::git::GitSubject;
use super::callbacks::PendingCallbacks;
use super::context::InputLookupContext;

/// The input that a lookup fingerprints.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FingerprintSubject {
    /// A host path. `content` selects fingerprinting by file contents. The project is included
    /// because each project's stages may read the path as a different user.
    Mount {
        project: ProjectName,
        path: String,
        content: bool,
    },
    /// A container image referenced by tag.
    Image(ImageRef),
    Git(GitSubject),
}

impl fmt::Display for FingerprintSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mount { path, .. } => write!(f, "mount:{path}"),
            Self::Image(image) => write!(f, "the image {image}"),
            Self::Git(git) => write!(f, "git+{}", without_credentials(&git.requirement)),
        }
    }
}

/// The state of a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LookupStatus {
    /// An agent is working on the lookup, or is about to be asked.
    Underway,
    Found(InputFingerprint),
    /// No agent could determine the fingerprint. Holds the reason, for users.
    Unknown(String),
}

/// The result of a successful lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InputFingerprint {
    pub(crate) digest: Digest,
    /// The commit ID, if the subject is a git requirement, and otherwise empty.
    pub(crate) commit: String,
    /// The architecture of the node that responded, if known. A tag may resolve to a different
    /// image on another architecture.
    pub(crate) arch: Option<Arch>,
}

/// The lookups requested by waiting stages.
#[derive(Debug, Default)]
pub(crate) struct FingerprintLookups {
    asked: Mutex<BTreeMap<(StageRef, FingerprintSubject), PendingLookup>>,
    /// Notified when a lookup is added.
    more: Notify,
    pub(crate) tickets: PendingCallbacks<SurveyReport>,
}

#[derive(Debug)]
struct PendingLookup {
    survey: LookupStatus,
    demand: Demand,
    /// Whether the lookup has been assigned to a round.
    taken_up: bool,
    /// Cancelled when this entry is dropped.
    wanted: CancellationToken,
    _forgotten: DropGuard,
}

/// A query that several stages can share.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LookupQuery {
    subject: FingerprintSubject,
    /// The first stage's demand, which determines the nodes that could run it.
    demand: Demand,
}

/// A query and the stages that were waiting for it when the round started. A stage's token is
/// cancelled when it no longer needs the result.
#[derive(Debug)]
struct LookupRound {
    question: LookupQuery,
    stages: Vec<(StageRef, CancellationToken)>,
}

impl LookupQuery {
    /// Returns whether this query's result also applies to a stage with `subject` and `demand`.
    fn is_of(&self, subject: &FingerprintSubject, demand: &Demand) -> bool {
        let own = &self.demand;
        self.subject == *subject
            && (&own.resources, &own.network) == (&demand.resources, &demand.network)
            && (&own.mounts, own.container) == (&demand.mounts, demand.container)
    }
}

impl FingerprintLookups {
    /// Returns the state of the lookup of `subject` for `stage`. The first call starts the lookup,
    /// on nodes that could satisfy `demand`.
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

    /// Returns whether one of the stage's git requirements is still being resolved.
    pub(crate) fn awaits_commit(&self, stage: &StageRef) -> bool {
        self.with(|asked| {
            asked.iter().any(|((own, subject), lookup)| {
                lookup.survey == LookupStatus::Underway
                    && matches!(subject, FingerprintSubject::Git(_))
                    && own == stage
            })
        })
    }

    /// Drops the lookups of stages that are no longer waiting, so that a stage that runs again gets
    /// a fresh lookup.
    pub(crate) fn retain_waiting_lookups(&self, state: &State) {
        self.with(|asked| asked.retain(|(stage, _), _| state.resolvable.contains(stage)));
    }

    /// Groups unassigned lookups into new rounds. Lookups that match a query in `underway` wait for
    /// the next round, because a round in progress may have missed a change.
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

    /// Stores a lookup's result, unless the lookup was dropped in the meantime.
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
            // The run's other stages must get the same image, even if the tag moves in the
            // meantime.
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

/// Runs the lookups that stages request, until `stop` is cancelled.
pub(crate) async fn run(ctx: InputLookupContext, stop: CancellationToken) {
    let mut rounds = FuturesUnordered::new();
    let mut underway = Vec::new();
    loop {
        tokio::select! {
            // Cancel-safe: `Notify` stores its permit, and the set keeps unfinished futures.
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

/// Runs one round, stores the result for its stages, and wakes the reconcilers.
async fn settle(
    ctx: &InputLookupContext,
    LookupRound { question, stages }: LookupRound,
) -> LookupQuery {
    let nobody = join_all(stages.iter().map(|(_, wanted)| wanted.cancelled()));
    let found = tokio::select! {
        // Cancel-safe: on its next progress report, the agent is told that the result is no longer
        // needed.
        _ = nobody => return question,
        found = nodes::look_up_input_fingerprint(ctx, &question) => found,
    };
    let survey = match found {
        Ok(found) => LookupStatus::Found(found),
        Err(why) => {
            tracing::info!(subject = %question.subject, why, "input lookup failed");
            LookupStatus::Unknown(why)
        }
    };
    for (stage, wanted) in stages {
        ctx.surveys.answer(&(stage, question.subject.clone()), &wanted, survey.clone());
    }
    ctx.live.notify();
    question
}
