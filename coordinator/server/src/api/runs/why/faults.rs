//! Adds the faults of nodes, of registries and of the blob store that affect a task to its explanation.

use runyard_agents::input_lookup::{FingerprintLookups, FingerprintSubject};
use runyard_leader::scheduling::placement::engine_fault;
use runyard_proto::v1::{DiskRoom, WhyResponse};
use runyard_requests::names;
use runyard_state::State;
use runyard_state::entity::{Task, TaskState};
use runyard_types::states::{DiskStatus, TaskStatus};
use runyard_types::{NodeFault, Outcome, Parent};

/// Maximum number of nodes whose present faults are named.
const NODES_MAX: usize = 3;

/// Adds a line for each fault of a node that may hold up `task`, and for the last that ended an attempt.
pub(super) fn add_node_faults(state: &State, task: &Task, response: &mut WhyResponse) {
    let run = task.key.run().and_then(|run| state.run(&task.key.project, run));
    let has_image = run
        .and_then(|run| run.definition_of(task))
        .is_some_and(|stage| stage.definitions().any(|it| it.image.is_some()));
    let mut lines = Vec::new();
    if let Some(attempt) = task.attempts.last().filter(|_| task.state == TaskState::Active) {
        let nodes = attempt.workers.iter().filter_map(|worker| state.nodes.get(&worker.node));
        lines.extend(
            nodes.filter_map(|node| Some(format!("{}: {}", node.name, node.unavailable_reason()?))),
        );
    } else if has_image && is_unfinished(response) {
        let nodes = state.nodes.values();
        lines.extend(
            nodes.filter_map(|node| Some(format!("{}: {}", node.name, engine_fault(node)?))),
        );
    }
    lines.truncate(NODES_MAX);

    lines.extend(task.attempts.iter().rev().find_map(|attempt| {
        let Some(Outcome::Ended { reason, .. }) = &attempt.outcome else { return None };
        NodeFault::from_reason(reason).filter(|_| !response.sentence.contains(reason))?;
        let worker = attempt.workers.get(attempt.decisive_rank.unwrap_or(0) as usize)?;
        Some(format!("attempt {}, on {}: {reason}", attempt.number, worker.node))
    }));
    response.sentence.extend(lines.iter().map(|line| format!("\n{line}")));
}

/// Adds a line to the explanation of an unfinished task if `store` is full or unreachable.
pub(in crate::api::runs) fn with_store_fault(
    mut response: WhyResponse,
    store: Option<&DiskRoom>,
) -> WhyResponse {
    let fault = match store.and_then(|store| DiskStatus::parse(&store.state)) {
        Some(DiskStatus::Away) => "unreachable, so inputs, outputs",
        Some(DiskStatus::Full) => "full, so outputs",
        Some(DiskStatus::Ok | DiskStatus::Reserve) | None => return response,
    };

    if is_unfinished(&response) {
        response.sentence += &format!(
            "\nthe blob store is {fault}, checkpoints and MLflow calls wait or fail; `runyard doctor` \
             shows the cause"
        );
    }
    response
}

/// Adds a line if the task waits for a lookup that has failed so far, as with an unreachable registry.
pub(in crate::api::runs) fn with_lookup_failure(
    mut response: WhyResponse,
    state: &State,
    project: &str,
    lookups: &FingerprintLookups,
) -> WhyResponse {
    let failure = || {
        let project = names::parse_project(project).ok()?;
        let target = names::resolve_target(state, &project, &response.task).ok()?;
        let task = target.tasks(state).into_iter().next()?;
        let Parent::Stage { run, stage, .. } = &task.key.parent else { return None };
        lookups.retried_failure(&(project, run.clone(), stage.clone()))
    };
    let Some((subject, reason)) = failure() else { return response };

    response.sentence += &format!("\nthe lookup is being retried after a failure: {reason}");
    if matches!(subject, FingerprintSubject::Image(_)) {
        response.sentence +=
            "\nto run without the registry, use the `NAME@sha256:…` that `runyard cache ls` shows";
    }
    response
}

fn is_unfinished(response: &WhyResponse) -> bool {
    !TaskStatus::parse(&response.state).is_some_and(TaskStatus::is_final)
}
