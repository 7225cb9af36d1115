//! The `Why` RPC: explains why a task is not running (using the scheduler's own checks), where it
//! is running, or how it ended.

mod active;
mod approval;
mod ended;
mod faults;
mod holders;
mod preparing;
mod retry_advice;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_history::run_trigger::waiting_for;
use runyard_leader::deploy::held_gpus::{PREEMPTS_ONCE_SAVED, held_gpus, priority_remedy};
use runyard_leader::permissions::check_owner_may_submit;
use runyard_leader::scheduling::demands::{demand, queue_including_task};
use runyard_leader::scheduling::input_space::add_input_space;
use runyard_leader::scheduling::placement::{cluster_snapshot, devices};
use runyard_leader::scheduling::pools::explain_wait;
use runyard_leader::scheduling::queue_report::queue_report;
use runyard_leader::scheduling::sharing::add_sharing_snapshot;
use runyard_leader::shell::awaits_changes;
use runyard_leader::{LeaderSoftState, git_requirements};
use runyard_pipeline::{Source, StageRole};
use runyard_proto::v1::{Reason, WhyRequest, WhyResponse};
use runyard_requests::names;
use runyard_scheduler::{
    ClusterSnapshot, PassOptions, ReasonCount, SuggestedChange, WaitReason, WorkerAllocation,
    explain,
};
use runyard_state::State;
use runyard_state::entity::{Attempt, Grants, Node, RunHold, Task, TaskState};
use runyard_types::states::TaskStatus;
use runyard_types::{
    AttemptKey, DurationMs, NodeName, Parent, ProjectName, StageName, TaskKey, WorkerKey,
};
use tonic::Status;

pub(super) use self::faults::{with_lookup_failure, with_store_fault};
use self::holders::HolderTotals;
use super::{deploy_notes, diagnosis, exclusive};
use crate::api::nodes::view;

/// What an explanation depends on besides the replicated state.
#[derive(Clone, Copy)]
pub(super) struct WhyContext<'a> {
    pub(super) soft_state: &'a LeaderSoftState,
    /// The caller's grants. Other work is named only if the caller may read its project.
    pub(super) grants: &'a Grants,
    /// The current time on the state's elapsed clock.
    pub(super) now: DurationMs,
}

/// Explains the state of a target.
pub(super) fn why(
    state: &State,
    ctx: WhyContext<'_>,
    request: &WhyRequest,
) -> Result<WhyResponse, Status> {
    let project = names::parse_project(&request.project)?;
    let target = names::resolve_target(state, &project, &request.target)?;
    let tasks = target.tasks(state);

    // Pick the task that holds up the others: the first queued one, else one that needs approval, else
    // the first active one, else the first waiting one, else the one that determined the outcome.
    let task = tasks
        .iter()
        .find(|task| task.state == TaskState::Queued)
        .or_else(|| {
            tasks.iter().find(|task| approval::explain_awaited_approval(state, task).is_some())
        })
        .or_else(|| tasks.iter().find(|task| task.state == TaskState::Active))
        .or_else(|| tasks.iter().find(|task| task.state == TaskState::Waiting))
        .or_else(|| ended::decisive_task(state, &tasks))
        .ok_or_else(|| Status::not_found(format!("`{}` has no tasks", request.target)))?;

    let mut response = WhyResponse {
        task: task.key.to_string(),
        state: task.state.as_str().to_owned(),
        nodes_total: state.nodes.size() as u32,
        hang: diagnosis::latest_hang(&tasks),
        first_failure: diagnosis::first_failure(task),
        attempt: task.attempts.last().map_or_else(String::new, |attempt| {
            AttemptKey { task: task.key.clone(), number: attempt.number }.to_string()
        }),
        ..Default::default()
    };

    let run = task.key.run().and_then(|run| state.run(&project, run));
    if task.state == TaskState::Waiting
        && let Some(run) = run
        && let Some(hold) = state.start_hold(run)
    {
        response.sentence = format!("its run is waiting for {}", waiting_for(state, run));
        // `next` is the command that is suggested to the user.
        response.next = match hold {
            RunHold::Approval => format!("runyard approve {}", run.name),
            RunHold::Behind { run: earlier, .. } => format!("runyard why {earlier}"),
        };
        return Ok(response);
    }

    if task.state == TaskState::Waiting
        && let Parent::Stage { run, stage } = &task.key.parent
        && let Some(twin) = ctx
            .soft_state
            .awaited_shards
            .unfinished_twin(state, &(task.key.project.clone(), run.clone(), stage.clone()))
    {
        response.sentence = format!(
            "another run computes the same shards, such as {twin}, and it will take their results"
        );
        response.next = format!("runyard why {twin}");
        return Ok(response);
    }

    match task.state {
        TaskState::Queued => explain_queued(state, ctx, task, &mut response),
        TaskState::Waiting => match approval::explain_awaited_approval(state, task) {
            Some(sentence_and_next) => (response.sentence, response.next) = sentence_and_next,
            None => {
                response.sentence = describe_waiting(state, task);
                let pools = ctx.soft_state.pools();
                let requests = pools.iter().filter_map(|pool| pool.request_for(&task.key));
                response.sentence.extend(requests.map(|request| format!("\n{request}")));
            }
        },
        TaskState::Active => active::explain(state, ctx, task, &mut response),
        _ => ended::explain(state, task, &mut response),
    }
    faults::add_node_faults(state, task, &mut response);
    response.sentence.extend(approval::describe_other_choices(state, task));
    // A queued task's explanation is also its line in a progress display.
    if let Some(run) = run
        && task.state != TaskState::Queued
    {
        let notes = deploy_notes::stop_notes(state, run);
        response.sentence.extend(notes.iter().map(|note| format!("\n{note}")));
    }
    if task.sweep().is_some() && !matches!(task.state, TaskState::Waiting | TaskState::Skipped) {
        response.next = format!("runyard sweep show {}", task.key);
    }
    Ok(response)
}

/// Returns the scheduler's view of the cluster with the workers that hold each node's resources, so
/// that reasons can name them.
fn cluster_snapshot_with_holders(state: &State, grants: &Grants) -> ClusterSnapshot {
    let mut cluster = cluster_snapshot(state);
    let visible_name = |worker: &WorkerKey| match grants.role_in(Some(&worker.attempt.task.project))
    {
        Some(_) => worker.to_string(),
        None => ANOTHER_PROJECT.to_owned(),
    };

    for node in state.nodes.values() {
        let Some(entry) = cluster.nodes.get_mut(&node.name) else { continue };
        entry.devices =
            devices(node, visible_name, |worker| match view::wedged_worker(state, worker) {
                Some(wedged) if visible_name(worker) != ANOTHER_PROJECT => {
                    format!("{worker} {}", view::describe_wedged(&wedged))
                }
                _ => format!("a process of {} cannot be killed", visible_name(worker)),
            });

        let allocations = node.workers.iter().filter_map(|worker| {
            let (task, attempt) = state.attempt(&worker.attempt)?;
            attempt.has_allocation().then(|| WorkerAllocation {
                name: visible_name(worker),
                cpu: task.resources.cpu,
                memory: task.resources.memory,
            })
        });
        entry.allocations = allocations.collect();
    }
    cluster
}

/// Describes a wedged worker of the attempt, which cannot be killed and keeps its resources.
fn describe_wedged_worker(state: &State, task: &Task, attempt: &Attempt) -> Option<String> {
    (0..).zip(&attempt.workers).find_map(|(rank, worker)| {
        let attempt = AttemptKey { task: task.key.clone(), number: attempt.number };
        let wedged = view::wedged_worker(state, &WorkerKey { attempt, rank })?;
        Some(format!("its process on {} {}", worker.node, view::describe_wedged(&wedged)))
    })
}

/// The placeholder for tasks and workers that the caller may not see.
const ANOTHER_PROJECT: &str = "another project";

/// The queued tasks of projects that the caller may not read, by their scheduler names, which omit
/// the project. Used to redact explanations.
pub(in crate::api) struct OtherProjectTasks(BTreeSet<String>);

impl OtherProjectTasks {
    pub(in crate::api) fn new<'a>(
        tasks: impl Iterator<Item = &'a TaskKey>,
        grants: &Grants,
    ) -> Self {
        let hidden = tasks.filter(|key| grants.role_in(Some(&key.project)).is_none());
        Self(hidden.map(ToString::to_string).collect())
    }

    fn redact_name(&self, task: &str) -> String {
        if self.0.contains(task) { ANOTHER_PROJECT } else { task }.to_owned()
    }

    fn redact_names(&self, tasks: &[String]) -> Vec<String> {
        let mut names: Vec<String> = tasks.iter().map(|task| self.redact_name(task)).collect();
        names.dedup();
        names
    }

    fn redact_reason(&self, reason: &WaitReason) -> String {
        // Both messages put the name after the word "task".
        let name = |task: &str| match self.redact_name(task) {
            name if name == ANOTHER_PROJECT => format!("in {name}"),
            name => name,
        };
        match reason {
            WaitReason::Reserved { task } => WaitReason::Reserved { task: name(task) }.to_string(),
            WaitReason::BeingFreed { task } => {
                WaitReason::BeingFreed { task: name(task) }.to_string()
            }
            other => other.to_string(),
        }
    }

    fn redact_change(&self, change: &SuggestedChange) -> String {
        match change {
            SuggestedChange::Wait { nodes, holders } => {
                SuggestedChange::Wait { nodes: nodes.clone(), holders: self.redact_names(holders) }
                    .to_string()
            }
            other => other.to_string(),
        }
    }
}

/// Says in one sentence why a queued task waits. `reasons` are the scheduler's, if it considers the task.
pub(in crate::api) fn summarize_wait(
    state: &State,
    task: &Task,
    reasons: Option<&[ReasonCount]>,
    hidden_tasks: &OtherProjectTasks,
    now: DurationMs,
) -> String {
    let Some(reasons) = reasons else {
        return describe_missing_permission(state, task)
            .unwrap_or_else(|| describe_deferral(state, task, now));
    };
    let main_reason = reasons.first().map(|count| &count.reason);
    if main_reason == Some(&WaitReason::NoNodes) {
        return WaitReason::NoNodes.to_string();
    }
    main_reason
        .and_then(|reason| describe_quota_wait(&task.key.project, reason))
        .unwrap_or_else(|| list_reasons(reasons, hidden_tasks))
}

fn list_reasons(reasons: &[ReasonCount], hidden_tasks: &OtherProjectTasks) -> String {
    let describe = |count: &ReasonCount| {
        let nodes = if count.nodes == 1 { "node" } else { "nodes" };
        format!("{} {nodes}: {}", count.nodes, hidden_tasks.redact_reason(&count.reason))
    };
    reasons.iter().map(describe).collect::<Vec<_>>().join("; ")
}

fn describe_missing_permission(state: &State, task: &Task) -> Option<String> {
    let run = state.run(&task.key.project, task.key.run()?)?;
    let missing_permission = check_owner_may_submit(state, run).err()?;
    Some(format!("it is blocked regardless of capacity: {missing_permission}"))
}

/// Describes why the scheduler does not consider a queued task.
fn describe_deferral(state: &State, task: &Task, now: DurationMs) -> String {
    if task.not_before > now {
        let wait = DurationMs(task.not_before.0 - now.0);
        format!("it will be retried in {wait}: {}", task.reason)
    } else if awaits_changes(state, task) {
        "it waits until the changed files of its previous attempt are stored".to_owned()
    } else if let Some(obstacle) = state.publish_obstacle(&task.key) {
        obstacle
    } else if let Some(blocker) = exclusive::describe_blocking_attempt(state, task) {
        blocker
    } else {
        "its previous attempt has not been released yet, or its stage has reached `max-parallel`"
            .to_owned()
    }
}

fn explain_queued(state: &State, ctx: WhyContext<'_>, task: &Task, response: &mut WhyResponse) {
    let WhyContext { soft_state, grants, now } = ctx;
    let run = task.key.run().and_then(|run| state.run(&task.key.project, run));
    if let Some(sentence) = describe_missing_permission(state, task) {
        response.sentence = sentence;
        return;
    }

    let mut cluster = cluster_snapshot_with_holders(state, grants);
    add_sharing_snapshot(soft_state, state, now, &mut cluster);
    let mut queue = queue_including_task(state, now, &task.key);
    add_input_space(soft_state, state, &mut cluster.nodes, &mut queue);
    let now_ms = state.clock.wall.0.saturating_add(now.0.saturating_sub(state.clock.elapsed.0));
    let options = PassOptions { now_ms, ..PassOptions::default() };

    let Some(explanation) = explain(&cluster, &queue, &options, &task.key) else {
        response.sentence = describe_deferral(state, task, now);
        return;
    };

    response.nodes_total = explanation.nodes_total as u32;
    // Queue positions start at 1; 0 means that the task does not have to wait.
    response.position = explanation.position.unwrap_or(0) as u32;
    // A pass considers a limited number of tasks, but the position counts all that are ahead.
    if response.position > 0 && queue.len() < state.queued_tasks.size() {
        let report = queue_report(soft_state, state, now);
        let index =
            report.waiting.iter().skip(report.starting_count).position(|key| *key == task.key);
        response.position = index.map_or(response.position, |index| index as u32 + 1);
    }
    if response.position > 1 {
        response.next = "runyard queue".to_owned();
    }

    let hidden_tasks = OtherProjectTasks::new(queue.iter().map(|demand| &demand.key), grants);
    let change = explanation.suggested_change.as_ref();
    response.cheapest_change =
        change.map(|change| hidden_tasks.redact_change(change)).unwrap_or_default();

    let mut holders = HolderTotals::new(state, grants);
    let main_reason = explanation.reasons.first();
    if let Some(sentence) =
        main_reason.and_then(|count| describe_quota_wait(&task.key.project, &count.reason))
    {
        response.sentence = sentence;
        holders.add_quota_holders(&task.key.project);
        return holders.write_largest_to(response);
    }
    explanation.contended_nodes.iter().for_each(|node| holders.add_node_holders(node));
    holders.write_largest_to(response);

    response.reasons = explanation
        .reasons
        .iter()
        .map(|count| Reason {
            reason: hidden_tasks.redact_reason(&count.reason),
            nodes: count.nodes as u32,
            examples: count.examples.iter().map(ToString::to_string).collect(),
            holders: hidden_tasks.redact_names(&count.holders),
        })
        .collect();

    let pools = soft_state.pools();
    response.sentence = if response.nodes_total == 0 && !pools.is_empty() {
        "the cluster has no node now".to_owned()
    } else if response.nodes_total == 0 {
        "no node has joined yet; to add one, run `runyard token create agent`, then `runyard agent --join \
         TOKEN@HOST:PORT` on the host"
            .to_owned()
    } else if response.reasons.is_empty() {
        "it is about to be placed".to_owned()
    } else {
        let summary = match response.nodes_total {
            1 => "the only node cannot run it now".to_owned(),
            total => format!("none of the {total} nodes can run it now"),
        };
        format!("{summary}. {}", list_reasons(&explanation.reasons, &hidden_tasks))
    };

    if let Some(waiting) = queue.iter().find(|it| it.key == task.key && response.position > 0) {
        let notes = pools.iter().filter_map(|pool| explain_wait(pool, state, waiting));
        response.sentence.extend(notes.map(|note| format!("\n{note}")));
    }

    let stage = run.and_then(|run| run.definition_of(task));
    if let Some(held) = held_gpus(state, &demand(state, task), stage) {
        let remedies = held.remedies.join(", or\n- ");
        response.sentence += &format!("\n{}. To start it:\n- {remedies}", held.cause);
        // The successor of a replica that is being replaced takes over its GPUs.
        if matches!(change, Some(SuggestedChange::Wait { .. })) {
            response.cheapest_change.clear();
        }
    } else if let Some(remedy) = priority_remedy(state, &demand(state, task)) {
        response.sentence += &format!("\n{remedy}");
        if remedy == PREEMPTS_ONCE_SAVED && matches!(change, Some(SuggestedChange::Wait { .. })) {
            response.cheapest_change.clear();
        }
    }

    if let Some(reservation) = state
        .preemption_reservations
        .get(&task.key)
        .filter(|reservation| state.is_preemption_in_progress(reservation))
    {
        let nodes: Vec<&str> = reservation.nodes.iter().map(NodeName::as_str).collect();
        let victims = state.describe_victims(&task.key);
        response.sentence = format!("{victims} is being preempted for it on {}", nodes.join(", "));
    }
}

/// Returns the explanation if the task is blocked by the project's GPU quota rather than by any
/// node.
fn describe_quota_wait(project: &ProjectName, reason: &WaitReason) -> Option<String> {
    match reason {
        WaitReason::Quota { requested, held, limit } => {
            let alternative = if requested > limit {
                ""
            } else {
                "it will start when other tasks of the project finish, or "
            };
            let needed_gpus =
                held.saturating_add(*requested).div_ceil(runyard_types::WHOLE_GPU.into());
            Some(format!(
                "{reason}; {alternative}an admin can raise the quota: `runyard quota set {project} --gpus {needed_gpus}`"
            ))
        }
        WaitReason::QuotaReserved { .. } => Some(reason.to_string()),
        _ => None,
    }
}

/// Replaces the explanation of an unfinished task, which a rehearsal of a restore never advances.
pub(super) fn for_rehearsal(response: WhyResponse) -> WhyResponse {
    if TaskStatus::parse(&response.state).is_none_or(TaskStatus::is_final) {
        return response;
    }

    let WhyResponse { task, state, attempt, .. } = response;
    let sentence = "this cluster is a rehearsal of a restore, and runs no work".to_owned();
    WhyResponse { task, state, attempt, sentence, ..Default::default() }
}

fn describe_waiting(state: &State, task: &Task) -> String {
    let resolving = "its inputs are being resolved".to_owned();
    let run = task.key.run().and_then(|run| state.run(&task.key.project, run));
    let run_and_stage = run.and_then(|run| Some((run, run.definition_of(task)?)));
    let Some((run, stage)) = run_and_stage else { return resolving };

    let is_unfinished =
        |need: &&StageName| run.stages.get(*need).is_some_and(|progress| !progress.is_final());
    let unfinished_needs: Vec<_> =
        stage.needs.iter().filter(is_unfinished).map(ToString::to_string).collect();
    if !unfinished_needs.is_empty() {
        return format!("it is waiting for {}", unfinished_needs.join(", "));
    }
    if stage.role() == StageRole::BuiltIn {
        return "it is waiting for another run that fetches the same data, for the results that decide \
                whether a stage needs the data, or for an agent to list a mount"
            .to_owned();
    }

    let unpinned_image =
        stage.definitions().filter_map(|it| it.image.as_ref()).find(|it| it.digest().is_none());
    if let Some(image) = unpinned_image {
        let can_resolve =
            |node: &Arc<Node>| node.accepts_new_work() && !node.container_runtime.is_empty();
        if state.nodes.values().any(can_resolve) {
            return format!("an agent is resolving image {image} to a digest");
        }
        return format!(
            "no node that accepts work has podman or docker to run image {image}; `runyard doctor` on a \
             node shows why"
        );
    }

    let sources = stage.inputs.values().map(|input| &input.source);
    let mounts: Vec<_> = sources
        .filter(|source| matches!(source, Source::Mount { .. }))
        .map(ToString::to_string)
        .collect();
    if stage.cache && !mounts.is_empty() {
        format!(
            "an agent is checking whether {} has changed; if not, the task need not run again",
            mounts.join(", ")
        )
    } else if git_requirements::needs_pinning(run, stage) {
        format!("{resolving}; a git requirement needs a node that could run the stage")
    } else {
        resolving
    }
}
