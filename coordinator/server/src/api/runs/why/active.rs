//! Explains an active task: which nodes it is on, and whether they are reachable.

use runyard_leader::deploy::starting_server::starting_server;
use runyard_leader::liveness::replaceable_at;
use runyard_leader::node_timeouts::NodeTimeouts;
use runyard_proto::v1::WhyResponse;
use runyard_state::State;
use runyard_state::entity::{Attempt, Liveness, Node, RevisionState, Task, TaskState, WorkerPhase};
use runyard_support::format_rfc3339;
use runyard_types::states::TaskStatus;
use runyard_types::{AttemptKey, DeploymentName, Outcome, Parent, TimestampMs, WorkerKey};

use super::{WhyContext, approval, describe_wedged_worker, explain_queued, preparing};
use crate::api::runs::exclusive;

pub(super) fn explain(state: &State, ctx: WhyContext<'_>, task: &Task, response: &mut WhyResponse) {
    let Some(attempt) = task.attempts.last() else {
        if let Some((name, number)) = state.revision_of(task) {
            return explain_rollout(state, ctx, task, name, number, response);
        }
        if let Some(sentence_and_next) = approval::explain_awaited_rollout(state, task) {
            (response.sentence, response.next) = sentence_and_next;
            return;
        }

        if task.gate.is_some() {
            // `next` is the command that is suggested to the user.
            response.next = format!("runyard approve {} --reason TEXT", task.key);
        }
        response.sentence = match task.reason.as_str() {
            "" if task.sweep().is_some() => "the sweep is running its trials".to_owned(),
            "" => "it is running on the coordinator".to_owned(),
            reason => reason.to_owned(),
        };
        if task.gate.is_some() {
            let reject =
                format!("\n`runyard reject {} --reason TEXT` turns the model down", task.key);
            response.sentence.push_str(&reject);
        }
        response.sentence.extend(super::retry_advice::describe(state, task));
        return;
    };

    let key = AttemptKey { task: task.key.clone(), number: attempt.number };
    let unreachable_workers: Vec<String> = attempt
        .workers
        .iter()
        .enumerate()
        .filter_map(|(rank, worker)| {
            let node = state.nodes.get(&worker.node)?;
            let worker = WorkerKey { attempt: key.clone(), rank: rank as u32 };
            describe_unreachable_worker(state, ctx.soft_state.timeouts(), task, node, &worker)
        })
        .collect();
    if let Some(first) = unreachable_workers.first() {
        response.state = TaskStatus::Unknown.into();
        let others = match unreachable_workers.len() - 1 {
            0 => String::new(),
            1 => "; 1 more of its nodes is not responding".to_owned(),
            more => format!("; {more} more of its nodes are not responding"),
        };
        response.sentence = format!("{first}{others}");
        if state.replaceable_tasks.contains_key(&task.key) && state.has_no_blocking_attempt(task) {
            let current_attempt = std::mem::take(&mut response.sentence);
            explain_queued(state, ctx, task, response);
            response.sentence = format!("{current_attempt}. New attempt: {}", response.sentence);
        }

        let unreachable_node = attempt.workers.iter().map(|worker| &worker.node).find(|node| {
            state.nodes.get(*node).is_some_and(|node| node.liveness != Liveness::Ready)
        });
        response.next =
            unreachable_node.map(|node| format!("runyard nodes get {node}")).unwrap_or_default();
        return;
    }

    response.sentence =
        describe_wedged_worker(state, task, attempt).unwrap_or_else(|| describe_progress(attempt));
    response.sentence.extend(preparing::describe_steps(ctx.soft_state, &key, attempt));
    if let Some(problem) = describe_connectivity_problem(state, task, attempt) {
        response.sentence +=
            &format!("; its workers may hang waiting for each other, because {problem}");
    }
    if let [.., previous, _] = task.attempts.as_slice()
        && let Some(Outcome::Ended { reason, .. }) = &previous.outcome
    {
        response.sentence += &format!("\nattempt {} ended: {reason}", previous.number);
    }
    if let Some(server) = starting_server(ctx.soft_state, state, state.clock.wall, task) {
        response.sentence += &format!("\nits server is not ready yet: {}", server.last_probe);
        response.log = server.worker;
    }
    response.next = format!("runyard logs {}", task.key);
}

/// Explains the progress of the revision that a deploy stage is waiting for. The replica that holds
/// it up is explained like any other task.
fn explain_rollout(
    state: &State,
    ctx: WhyContext<'_>,
    task: &Task,
    name: &DeploymentName,
    number: u32,
    response: &mut WhyResponse,
) {
    let replicas: Vec<&Task> =
        state.replicas(&task.key.project, name, number).map(|task| &**task).collect();
    let replica_in = |task_state| replicas.iter().find(|replica| replica.state == task_state);
    let deployment = state.deployment(&task.key.project, name);
    let revision = deployment.and_then(|deployment| deployment.revision(number));
    let revision_state = revision.map_or("gone", |revision| revision.state.as_str());

    if revision.is_some_and(|revision| {
        revision.state == RevisionState::Canary || revision.progress.paused_by.is_some()
    }) && let Some(status) =
        deployment.and_then(|deployment| deployment.describe_rollout(state.wording()))
    {
        response.sentence = format!("{name} {status}");
        response.next = format!("runyard deploy get {name}");
        return;
    }

    let is_starting = |replica: &&&Task| {
        starting_server(ctx.soft_state, state, state.clock.wall, replica).is_some()
    };
    // In a rolling replacement, the queued replicas wait for the one that is starting.
    let replica = (replicas.iter().find(is_starting))
        .or_else(|| replica_in(TaskState::Queued))
        .or_else(|| replica_in(TaskState::Active));
    let Some(replica) = replica else {
        response.sentence = format!("{name} revision {number} is {revision_state}");
        return;
    };
    match replica.state {
        TaskState::Queued => explain_queued(state, ctx, replica, response),
        _ => explain(state, ctx, replica, response),
    }
    response.sentence = format!(
        "{name} revision {number} is {revision_state}; replica {}: {}",
        replica.key, response.sentence
    );
}

/// Describes a worker on an unreachable node, and what will happen to it.
fn describe_unreachable_worker(
    state: &State,
    timeouts: NodeTimeouts,
    task: &Task,
    node: &Node,
    worker: &WorkerKey,
) -> Option<String> {
    if let Some(description) = exclusive::describe_unreachable_attempt(state, timeouts, task) {
        return Some(description);
    }

    let (silent_since_ms, replaceable_at_ms) = match node.liveness {
        Liveness::Ready => return None,
        Liveness::Joined => {
            return Some(format!("it is on {}, which has never connected", node.name));
        }
        Liveness::Unreachable | Liveness::Lost => replaceable_at(state, timeouts, node, worker)?,
    };

    if state.replaceable_tasks.contains_key(&task.key) {
        let when = if state.has_no_blocking_attempt(task) {
            "as soon as capacity is available"
        } else {
            "as soon as there is capacity for the whole gang, whose other workers may keep running \
             until then"
        };
        let meanwhile = match state.exclusive_lease_of(&task.key) {
            Some(_) => "the stage is exclusive and has stopped itself",
            None => "it may still be running, and is kept if the node returns",
        };
        return Some(format!(
            "it is on {}, which has been {} since {}; a new attempt will replace it {when}, unless the node \
             returns first ({meanwhile})",
            node.name,
            node.shown_liveness(state.clock.wall),
            format_rfc3339(TimestampMs(silent_since_ms)),
        ));
    }

    let will_restart = match &worker.attempt.task.parent {
        Parent::Stage { run, .. } => {
            let retry = state
                .run(&task.key.project, run)
                .and_then(|run| run.definition_of(task))
                .map(|stage| stage.retry.clone())
                .unwrap_or_default();
            let retries_errors = retry.on.contains(&runyard_pipeline::RetryOn::Error);
            retries_errors && task.errors < retry.max
        }
        // A replica is restarted for as long as its revision should serve.
        Parent::Revision { .. } => true,
    };

    let may_go_sooner = task.key.run().is_none()
        && task.running_attempt().is_some()
        && state.exclusive_lease_of(&task.key).is_none();
    let (fate, capacity_clause) = if may_go_sooner {
        ("it will be rescheduled", ", or sooner if the gateways report that they cannot reach it,")
    } else if will_restart {
        ("it will be rescheduled", ", or later when capacity is available,")
    } else {
        ("it will end in an error (its stage allows no more attempts)", "")
    };
    Some(format!(
        "it is on {}, which has been {} since {}; {fate} at {}{capacity_clause} unless the node returns first (it may \
         still be running, and is kept if the node returns)",
        node.name,
        node.shown_liveness(state.clock.wall),
        format_rfc3339(TimestampMs(silent_since_ms)),
        format_rfc3339(TimestampMs(replaceable_at_ms)),
    ))
}

fn describe_progress(attempt: &Attempt) -> String {
    let nodes = attempt_nodes(attempt).join(", ");
    if let Some(stop) = &attempt.stop {
        return format!("it is being stopped on {nodes}: {}", stop.reason);
    }
    // A prefetched attempt is prepared early, and inherits the allocation of its `predecessor`.
    if attempt.is_prefetched() {
        return format!(
            "it is waiting on {nodes} for the resources of {}",
            attempt.predecessor.as_ref().map(ToString::to_string).unwrap_or_default()
        );
    }
    if attempt.exited_at.is_some() {
        let gpus = if attempt.is_freed() {
            "its GPUs are free"
        } else {
            "it keeps its GPUs, because an earlier upload has not ended or disk space is short"
        };
        return format!("it has exited and is uploading its result from {nodes}; {gpus}");
    }

    match attempt.started_at {
        Some(at) => format!("it has been running on {nodes} since {}", format_rfc3339(at)),
        None if attempt.workers.iter().all(|worker| worker.phase == WorkerPhase::Placed) => {
            format!("its environment and inputs are being prepared on {nodes}")
        }
        None if !attempt.may_start => {
            let preparing_nodes: Vec<String> = attempt
                .workers
                .iter()
                .filter(|worker| worker.phase == WorkerPhase::Placed)
                .map(|worker| worker.node.to_string())
                .collect();
            format!("its gang is waiting for {} to finish preparing", preparing_nodes.join(", "))
        }
        None => format!("it is starting on {nodes}"),
    }
}

/// For a gang, describes a node that has no connectivity to or from the others.
fn describe_connectivity_problem(state: &State, task: &Task, attempt: &Attempt) -> Option<String> {
    if attempt.workers.len() < 2 {
        return None;
    }

    let network = runyard_leader::gang_network::gang_network(state, task, attempt);
    attempt.workers.iter().find_map(|worker| {
        let reason = state.nodes.get(&worker.node)?.gang_unreachable_reason(network)?;
        Some(format!("{} has a connectivity problem: {reason}", worker.node))
    })
}

/// Returns the distinct nodes of an attempt, in worker order.
fn attempt_nodes(attempt: &Attempt) -> Vec<String> {
    let mut nodes: Vec<String> = Vec::new();
    for worker in &attempt.workers {
        let name = worker.node.to_string();
        if !nodes.contains(&name) {
            nodes.push(name);
        }
    }
    nodes
}

#[cfg(test)]
mod tests {
    use runyard_proto::v1::WhyRequest;
    use runyard_state::entity::Role;
    use runyard_state::{Command, STATE_VERSION, SetUnreachableNodes};
    use runyard_test_state::StateFixture;
    use runyard_types::states::Cause;

    use super::*;

    fn why(env: &StateFixture) -> String {
        let request = WhyRequest { project: String::new(), target: "t-1".into() };
        let answer = crate::api::runs::why::why(
            &env.state,
            WhyContext {
                soft_state: &runyard_leader::LeaderSoftState::new(),
                grants: &runyard_state::entity::Grants::everywhere(Role::Viewer),
                now: env.state.clock.elapsed,
            },
            &request,
        );
        answer.expect("an answer").sentence
    }

    #[test]
    fn why_gives_the_reason_for_a_retry() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: t\nstages: { a: { run: x } }\n");
        env.queue("t-1/a", Vec::new());
        let first = env.place("t-1/a", &["n1"]);
        let outcome = Outcome::Ended { cause: Cause::Error, reason: "the host went down".into() };
        env.finish(first, outcome, 0, Default::default());
        env.pass(600_000);
        env.place("t-1/a", &["n1"]);

        let sentence = why(&env);
        assert!(sentence.ends_with("\nattempt 1 ended: the host went down"), "{sentence}");
    }

    #[test]
    fn why_reports_running_gang_on_mutually_unreachable_nodes() {
        let mut env = StateFixture::new();
        env.state.version = STATE_VERSION;
        ["n1", "n2"].into_iter().for_each(|name| env.node(name, &[]));
        env.submit("version: 3\nname: t\nstages: { a: { run: x, nodes: 2 } }\n");
        env.queue("t-1/a", Vec::new());
        env.place("t-1/a", &["n1", "n2"]);
        let apart = [(String::new(), "n1 can't reach it".to_owned())].into();
        env.ok(Command::SetApart(SetUnreachableNodes {
            node: "n2".parse().expect("a name"),
            gang_exclusions: apart,
        }));
        let sentence = why(&env);
        assert!(
            sentence.ends_with(
                "for each other, because n2 has a connectivity problem: n1 can't reach it"
            ),
            "{sentence}"
        );
    }
}
