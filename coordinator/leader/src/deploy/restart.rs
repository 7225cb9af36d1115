//! Restarts unhealthy replicas, and replaces the replicas that are unreachable, that a user restarts or
//! that a drain moves.
//!
//! A healthy replica is replaced by an additional replica that is ready first. Without capacity for
//! both, the old replica is evicted and starts again, and `apply` warns.

use std::collections::BTreeSet;

use runyard_scheduler::Demand;
use runyard_state::entity::{
    Deployment, Eligibility, Liveness, Node, Revision, RevisionState, Task, TaskState,
};
use runyard_state::{
    Command, EvictAttempt, LoseAttempt, ReplacementChange, RevisionUpdate, State, StopAttempt,
};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{AttemptKey, Cause, DurationMs, Protocol};

use super::commands::update_command;
use super::fit::{has_capacity, settled_fleet};
use super::readiness::{
    gateway_reports, have_gateways_reported, is_replica_ready, replica_health, worker_report,
};
use crate::routes;
use crate::scheduling::demands::demand;
use crate::soft_state::LeaderSoftState;

const DETAIL_BYTES_MAX: usize = 500;
const RESTART_REASON: &str = "restarted on request";
/// How long a node must be silent before its unreachable replicas are replaced. It gives an agent time
/// to restart or to find a new leader: its own gateway may be the only one that reaches them.
const SILENCE_MS_MIN: u64 = 10_000;

/// The replicas of a live revision.
pub(super) struct RunningReplicas<'a> {
    soft_state: &'a LeaderSoftState,
    state: &'a State,
    now: DurationMs,
    deployment: &'a Deployment,
    revision: &'a Revision,
}

/// Returns whether a replacement could start before one of the revision's replicas stops. A worker
/// gets none, because it may take its share of the work by its index.
pub(crate) fn has_capacity_for_replacement(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    deployment: &Deployment,
    revision: &Revision,
) -> bool {
    let has_traffic = matches!(revision.state, RevisionState::Serving | RevisionState::Canary);
    if !has_traffic || revision.spec.protocol == Protocol::None {
        return false;
    }

    // An existing replica's demand also has the mounts that its inputs need.
    let mut replicas = state.replicas(&deployment.project, &deployment.name, revision.number);
    let Some(replica) = replicas.next() else { return false };
    let demands = [Demand { avoid: BTreeSet::new(), ..demand(state, replica) }];
    has_capacity(soft_state, state, &settled_fleet(soft_state, state, now), &demands)
}

impl<'a> RunningReplicas<'a> {
    pub(super) fn of(
        soft_state: &'a LeaderSoftState,
        state: &'a State,
        now: DurationMs,
        deployment: &'a Deployment,
        revision: &'a Revision,
    ) -> Self {
        Self { soft_state, state, now, deployment, revision }
    }

    pub(super) fn is_past_start(&self) -> bool {
        self.revision.state != RevisionState::Starting
    }

    /// Returns the commands that stop the replicas that keep failing their checks.
    pub(super) fn stop_unhealthy(&self) -> Vec<Command> {
        let Self { soft_state, state, deployment, revision, .. } = *self;
        let reports = gateway_reports(soft_state, state, deployment, revision);
        // Only the gateways know which replicas are busy.
        let awaits_reports = revision.spec.protocol != Protocol::None
            && !have_gateways_reported(soft_state, state, deployment, revision);
        if awaits_reports {
            return Vec::new();
        }

        let stop = |replica: &Task| {
            let attempt = replica.running_attempt()?;
            let views: Vec<_> =
                reports.iter().filter_map(|report| replica_health(report, replica)).collect();
            // A silent node cannot stop its replica; see `give_up_unreachable`.
            if self.node_of(replica)?.liveness != Liveness::Ready
                || views.iter().any(|view| view.busy)
            {
                return None;
            }

            // One gateway that cannot reach the replica says more about that gateway.
            let is_failing_everywhere = views.iter().all(|view| !view.unhealthy.is_empty());
            let problem = match (worker_report(soft_state, replica, attempt), views.first()) {
                (Some(report), _) if !report.unhealthy.is_empty() => report.unhealthy,
                (_, Some(view)) if is_failing_everywhere => view.unhealthy.clone(),
                _ => return None,
            };
            Some(Command::StopAttempt(StopAttempt {
                attempt: AttemptKey { task: replica.key.clone(), number: attempt.number },
                cause: Cause::Failure,
                reason: format!(
                    "unhealthy: {}",
                    truncate_with_ellipsis(&problem, DETAIL_BYTES_MAX)
                ),
                requeue: false,
            }))
        };
        self.wanted().filter_map(stop).collect()
    }

    /// Returns the commands that let the scheduler replace the replicas that neither the leader nor a
    /// gateway can reach. Without a gateway's report, a replica stays until its node is lost.
    pub(super) fn give_up_unreachable(&self) -> Vec<Command> {
        let Self { soft_state, state, .. } = *self;
        let give_up = |replica: &Task| {
            let node =
                self.node_of(replica).filter(|node| node.liveness == Liveness::Unreachable)?;
            let silence = soft_state.silence(&node.name);
            let silent_ms =
                silence.map_or_else(|| soft_state.leadership_age_ms(), |it| it.silent_ms);
            if silent_ms < SILENCE_MS_MIN
                || state.replaceable_tasks.contains_key(&replica.key)
                || !self.fails_at_every_gateway(replica)
            {
                return None;
            }

            let attempt =
                AttemptKey { task: replica.key.clone(), number: replica.newest_attempt_number() };
            let reason =
                format!("node {} is unreachable, and the replica answers no gateway", node.name);
            Some(Command::LoseAttempt(LoseAttempt { attempt, reason }))
        };
        self.wanted().filter_map(give_up).collect()
    }

    /// Returns whether there are gateways in contact, and all report the replica as unreachable or
    /// unhealthy. A gateway that died with the replica's host has left a report that does not count.
    fn fails_at_every_gateway(&self, replica: &Task) -> bool {
        let Self { soft_state, state, deployment, revision, .. } = *self;
        let key = (deployment.project.clone(), deployment.name.clone(), revision.number);
        let mut in_contact = routes::project_gateways(state, &deployment.project)
            .filter(|node| node.liveness == Liveness::Ready)
            .peekable();

        in_contact.peek().is_some()
            && in_contact.all(|node| {
                let report = soft_state.node_revision_report(&node.name, &key);
                let view = report.as_ref().and_then(|report| replica_health(report, replica));
                view.is_some_and(|view| view.unreachable || !view.unhealthy.is_empty())
            })
    }

    /// Returns the next command in replacing the replicas that have to go, one at a time.
    pub(super) fn replace_next(&self) -> Option<Command> {
        if let Some(index) = self.revision.progress.replacing {
            return Some(self.replace(index, self.continue_replacement(index)?));
        }

        let (leaving, reason) =
            self.wanted().find_map(|replica| Some((replica, self.reason_to_replace(replica)?)))?;
        if self.has_capacity() {
            return Some(self.replace(leaving.replica_index(), ReplacementChange::Start));
        }

        // A drain has its own rule and deadline for evicting a replica without a replacement.
        let mut others = self.wanted().filter(|other| other.key != leaving.key);
        // A replica that has never been placed must not hold up the restart.
        let are_others_settled =
            others.all(|other| other.attempts.is_empty() || self.is_ready(other));
        (self.revision.must_restart(leaving) && are_others_settled).then(|| {
            let attempt =
                AttemptKey { task: leaving.key.clone(), number: leaving.newest_attempt_number() };
            Command::EvictAttempt(EvictAttempt { attempt, reason })
        })
    }

    fn continue_replacement(&self, index: u32) -> Option<ReplacementChange> {
        let with_index = |index| self.wanted().find(|replica| replica.replica_index() == index);
        let old = with_index(index)?;
        let new = with_index(self.revision.replacement_index()?)?;

        let finish = |reason| Some(ReplacementChange::Finish { reason });
        let Some(reason) = self.reason_to_replace(old) else {
            // The old replica has ended by itself, or may stay after all.
            let is_further_along =
                old.running_attempt().is_none() && new.state == TaskState::Active;
            return if is_further_along {
                finish(format!("replaced by {}", new.key))
            } else {
                Some(ReplacementChange::Cancel)
            };
        };

        if self.is_ready(new) {
            finish(format!("{reason}; replaced by {}", new.key))
        } else if new.failures > 0 && self.revision.must_restart(old) {
            Some(ReplacementChange::Fail { reason: new.reason.clone() })
        } else if new.state == TaskState::Queued && !self.has_capacity() {
            Some(ReplacementChange::Cancel)
        } else {
            None
        }
    }

    fn reason_to_replace(&self, replica: &Task) -> Option<String> {
        let node = self.node_of(replica)?;
        if node.eligibility == Eligibility::Draining {
            return Some(format!("node {} is being drained", node.name));
        }
        self.revision.must_restart(replica).then(|| RESTART_REASON.to_owned())
    }

    fn wanted(&self) -> impl Iterator<Item = &'a Task> {
        let Self { state, deployment, revision, .. } = *self;
        let replicas = state.replicas(&deployment.project, &deployment.name, revision.number);
        replicas.map(|task| &**task).filter(move |task| revision.wants_replica(task))
    }

    /// Returns the node of a running replica.
    fn node_of(&self, replica: &Task) -> Option<&'a Node> {
        let worker = replica.running_attempt()?.workers.first()?;
        self.state.nodes.get(&worker.node).map(|node| &**node)
    }

    fn has_capacity(&self) -> bool {
        let Self { soft_state, state, now, deployment, revision } = *self;
        has_capacity_for_replacement(soft_state, state, now, deployment, revision)
    }

    fn is_ready(&self, replica: &Task) -> bool {
        let Self { soft_state, state, now, deployment, revision } = *self;
        is_replica_ready(soft_state, now, state, (deployment, revision), replica)
    }

    fn replace(&self, replica: u32, change: ReplacementChange) -> Command {
        update_command(self.deployment, self.revision, RevisionUpdate::Replace { replica, change })
    }
}
