//! Asks agents for mount fingerprints, image digests and git commits, so that stages that use a
//! mount, an image tag or a git branch can be cached like any other.
//!
//! Each stage of a run gets a lookup that starts after its tasks became resolvable, because an
//! earlier result may be stale. Stages with the same query share a lookup; stages that arrive while
//! it is in progress share the next one. An image tag is resolved once for all stages of a run.

mod git;
mod nodes;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use runyard_leader::soft_state::LeaderSoftState;
use runyard_pipeline::git_requirements::without_credentials;
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::agent::SurveyReport;
use runyard_replication::ReplicatedState;
use runyard_requests::audit::AuditLog;
use runyard_scheduler::Demand;
use runyard_state::{StageRef, State};
use runyard_types::{Arch, Digest, ImageRef, ProjectName, RunName};
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

pub use self::git::GitSubject;
use crate::callbacks::PendingCallbacks;

/// The handles that mount, image and git lookups use.
#[derive(Debug, Clone)]
pub struct InputLookupContext {
    pub replicated: ReplicatedState,
    pub soft_state: Arc<LeaderSoftState>,
    /// Lookups of mount fingerprints and image digests.
    pub fingerprint_lookups: Arc<FingerprintLookups>,
    pub identity: Arc<ClusterIdentity>,
    /// This coordinator's audit log.
    pub audit: Arc<AuditLog>,
}

/// The input that a lookup fingerprints.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum FingerprintSubject {
    /// A host path. `content` selects fingerprinting by file contents. The project is included
    /// because each project's stages may read the path as a different user.
    Mount {
        project: ProjectName,
        path: String,
        content: bool,
        /// The tree with the manifest of the only files that count.
        listing: Option<Digest>,
    },
    /// A host path that a stage has read without declaring it. Nodes that lack it are ignored.
    HostData {
        project: ProjectName,
        path: String,
    },
    /// A container image referenced by tag.
    Image(ImageRef),
    Git(GitSubject),
}

impl fmt::Display for FingerprintSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mount { path, .. } => write!(f, "mount:{path}"),
            Self::HostData { path, .. } => f.write_str(path),
            Self::Image(image) => write!(f, "the image {image}"),
            Self::Git(git) => write!(f, "git+{}", without_credentials(&git.requirement)),
        }
    }
}

/// The state of a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LookupStatus {
    /// An agent is working on the lookup, or is about to be asked.
    Underway,
    Found(InputFingerprint),
    /// No agent could determine the fingerprint. Holds the reason, for users.
    Unknown(String),
}

/// The result of a successful lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputFingerprint {
    pub digest: Digest,
    /// The commit ID, if the subject is a git requirement, and otherwise empty.
    pub commit: String,
    /// The architecture of the node that responded, if known. A tag may resolve to a different
    /// image on another architecture.
    pub arch: Option<Arch>,
}

/// The lookups requested by waiting stages.
#[derive(Debug, Default)]
pub struct FingerprintLookups {
    lookups: Mutex<BTreeMap<(StageRef, FingerprintSubject), PendingLookup>>,
    /// Notified when a lookup is added.
    lookup_added: Notify,
    /// The requests that wait for an agent's answer. The protocol calls a lookup a *survey*.
    pub tickets: PendingCallbacks<SurveyReport>,
}

#[derive(Debug)]
struct PendingLookup {
    status: LookupStatus,
    /// The latest failure on a node, for users.
    last_failure: Option<String>,
    demand: Demand,
    /// Whether the lookup has been assigned to a round.
    is_assigned: bool,
    /// Cancelled when this entry is dropped.
    abandoned: CancellationToken,
    _abandon_on_drop: DropGuard,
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
    query: LookupQuery,
    stages: Vec<(StageRef, CancellationToken)>,
}

impl LookupQuery {
    /// Returns whether this query's result also applies to a stage with `subject` and `demand`.
    fn applies_to(&self, subject: &FingerprintSubject, demand: &Demand) -> bool {
        let query_demand = &self.demand;
        self.subject == *subject
            && (&query_demand.resources, &query_demand.network)
                == (&demand.resources, &demand.network)
            && (&query_demand.mounts, query_demand.needs_container)
                == (&demand.mounts, demand.needs_container)
    }
}

impl FingerprintLookups {
    /// Returns the state of the lookup of `subject` for `stage`. The first call starts the lookup,
    /// on nodes that could satisfy `demand`.
    pub fn get_or_start(
        &self,
        stage: &StageRef,
        subject: &FingerprintSubject,
        demand: impl FnOnce() -> Demand,
    ) -> LookupStatus {
        self.with_lookups(|lookups| {
            if let Some(lookup) = lookups.get(&(stage.clone(), subject.clone())) {
                return lookup.status.clone();
            }

            let abandoned = CancellationToken::new();
            let lookup = PendingLookup {
                status: LookupStatus::Underway,
                last_failure: None,
                demand: demand(),
                is_assigned: false,
                _abandon_on_drop: abandoned.clone().drop_guard(),
                abandoned,
            };
            lookups.insert((stage.clone(), subject.clone()), lookup);
            self.lookup_added.notify_one();
            LookupStatus::Underway
        })
    }

    /// Returns whether one of the stage's git requirements is still being resolved.
    pub fn awaits_commit(&self, stage: &StageRef) -> bool {
        self.with_lookups(|lookups| {
            lookups.iter().any(|((lookup_stage, subject), lookup)| {
                lookup.status == LookupStatus::Underway
                    && matches!(subject, FingerprintSubject::Git(_))
                    && lookup_stage == stage
            })
        })
    }

    /// Returns what each lookup that has no result yet needs from a node.
    pub fn underway_demands(&self) -> Vec<Demand> {
        self.with_lookups(|lookups| {
            let underway = lookups.values().filter(|it| it.status == LookupStatus::Underway);
            underway.map(|it| it.demand.clone()).collect()
        })
    }

    /// Returns the subject and the latest failure of a lookup that is being retried for `stage`.
    pub fn retried_failure(&self, stage: &StageRef) -> Option<(FingerprintSubject, String)> {
        self.with_lookups(|lookups| {
            let mut underway = lookups.iter().filter(|((lookup_stage, _), lookup)| {
                lookup_stage == stage && lookup.status == LookupStatus::Underway
            });
            underway
                .find_map(|((_, subject), it)| Some((subject.clone(), it.last_failure.clone()?)))
        })
    }

    /// Describes the first lookup for which a run waits, with its latest failure.
    pub fn describe_underway(&self, project: &ProjectName, run: &RunName) -> Option<String> {
        self.with_lookups(|lookups| {
            let (((_, _, stage), subject), lookup) =
                lookups.iter().find(|(((lookup_project, lookup_run, _), _), lookup)| {
                    (lookup_project, lookup_run) == (project, run)
                        && lookup.status == LookupStatus::Underway
                })?;
            Some(match &lookup.last_failure {
                Some(failure) => format!("{stage}: looking up {subject} again; {failure}"),
                None => format!("{stage}: looking up {subject}"),
            })
        })
    }

    /// Records a failure for every stage that waits for `query`, in this round or the next.
    fn record_failure(&self, query: &LookupQuery, reason: &str) {
        self.with_lookups(|lookups| {
            for ((_, subject), lookup) in lookups.iter_mut() {
                if query.applies_to(subject, &lookup.demand) {
                    lookup.last_failure = Some(reason.to_owned());
                }
            }
        });
    }

    /// Drops the lookups of stages that are no longer waiting, so that a stage that runs again gets
    /// a fresh lookup.
    pub fn retain_waiting_lookups(&self, state: &State) {
        self.with_lookups(|lookups| {
            lookups.retain(|(stage, _), _| state.resolvable_stages.contains(stage))
        });
    }

    /// Groups unassigned lookups into new rounds. Lookups that match a query in `underway` wait for
    /// the next round, because a round in progress may have missed a change.
    fn start_rounds(&self, underway: &[LookupQuery]) -> Vec<LookupRound> {
        let mut rounds: Vec<LookupRound> = Vec::new();
        self.with_lookups(|lookups| {
            for ((stage, subject), lookup) in
                lookups.iter_mut().filter(|(_, lookup)| !lookup.is_assigned)
            {
                if underway.iter().any(|query| query.applies_to(subject, &lookup.demand)) {
                    continue;
                }

                lookup.is_assigned = true;
                let waiter = (stage.clone(), lookup.abandoned.clone());
                match rounds
                    .iter_mut()
                    .find(|round| round.query.applies_to(subject, &lookup.demand))
                {
                    Some(round) => round.stages.push(waiter),
                    None => {
                        let query =
                            LookupQuery { subject: subject.clone(), demand: lookup.demand.clone() };
                        rounds.push(LookupRound { query, stages: vec![waiter] });
                    }
                }
            }
        });
        rounds
    }

    /// Stores a lookup's result, unless the lookup was dropped in the meantime.
    fn store_result(
        &self,
        key: &(StageRef, FingerprintSubject),
        abandoned: &CancellationToken,
        status: LookupStatus,
    ) {
        self.with_lookups(|lookups| {
            match lookups.get_mut(key) {
                Some(lookup) if !abandoned.is_cancelled() => lookup.status = status.clone(),
                _ => return,
            }
            let ((project, run, _), resolved_subject) = key;
            if !matches!(resolved_subject, FingerprintSubject::Image(_)) {
                return;
            }

            // The run's other stages must get the same image, even if the tag moves in the
            // meantime.
            for (((lookup_project, lookup_run, _), subject), lookup) in lookups.iter_mut() {
                let is_same_run = lookup_project == project && lookup_run == run;
                if subject == resolved_subject && is_same_run && !lookup.is_assigned {
                    lookup.status = status.clone();
                    lookup.is_assigned = true;
                }
            }
        });
    }

    fn with_lookups<T>(
        &self,
        f: impl FnOnce(&mut BTreeMap<(StageRef, FingerprintSubject), PendingLookup>) -> T,
    ) -> T {
        f(&mut self.lookups.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Runs the lookups that stages request, until `stop` is cancelled.
pub async fn run(ctx: InputLookupContext, stop: CancellationToken) {
    let mut rounds = FuturesUnordered::new();
    let mut underway = Vec::new();
    loop {
        tokio::select! {
            // Cancel-safe: `Notify` stores its permit, and the set keeps unfinished futures.
            () = stop.cancelled() => return,
            () = ctx.fingerprint_lookups.lookup_added.notified() => {}
            Some(finished_query) = rounds.next() => underway.retain(|query| *query != finished_query),
        }

        for round in ctx.fingerprint_lookups.start_rounds(&underway) {
            underway.push(round.query.clone());
            rounds.push(run_round(&ctx, round));
        }
    }
}

/// Runs one round, stores the result for its stages, and wakes the reconcilers.
async fn run_round(
    ctx: &InputLookupContext,
    LookupRound { query, stages }: LookupRound,
) -> LookupQuery {
    let all_abandoned = join_all(stages.iter().map(|(_, abandoned)| abandoned.cancelled()));
    let result = tokio::select! {
        // Cancel-safe: on its next progress report, the agent is told that the result is no longer
        // needed.
        _ = all_abandoned => return query,
        result = nodes::look_up_input_fingerprint(ctx, &query) => result,
    };

    let status = match result {
        Ok(fingerprint) => LookupStatus::Found(fingerprint),
        Err(reason) => {
            tracing::info!(subject = %query.subject, why = reason, "input lookup failed");
            LookupStatus::Unknown(reason)
        }
    };
    for (stage, abandoned) in stages {
        ctx.fingerprint_lookups.store_result(
            &(stage, query.subject.clone()),
            &abandoned,
            status.clone(),
        );
    }

    ctx.soft_state.wake_controllers();
    query
}
