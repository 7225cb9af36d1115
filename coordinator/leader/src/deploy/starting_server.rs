//! Says why a server that runs is not ready yet, from the reports of gateways and agents.

use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{Attempt, Task};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{AttemptKey, DurationMs, Parent, Protocol, TimestampMs, WorkerKey};

use super::readiness::{replica_health, worker_report};
use crate::routes;
use crate::soft_state::LeaderSoftState;

/// How long a server may start before users are told of it without asking.
const USUAL_START: DurationMs = DurationMs(15_000);
const PROBE_BYTES_MAX: usize = 500;
const NO_GATEWAY: &str = "no node runs a gateway, which would probe the server and give it a URL; \
                          start an agent with `--gateway IP:PORT`";

/// Returns the starting server of an evaluation or a replica. For a deploy task, that is the first of
/// its replicas to have started. `now` is on the wall clock.
pub fn starting_server(
    soft_state: &LeaderSoftState,
    state: &State,
    now: TimestampMs,
    task: &Task,
) -> Option<v1::StartingServer> {
    if task.state.is_final() {
        return None;
    }

    let starting = state.replicas_of(task).into_iter().chain([task]).filter_map(|task| {
        let attempt = task.running_attempt()?;
        Some((task, attempt, last_probe(soft_state, state, task, attempt)?))
    });
    let (task, attempt, probe) = starting.min_by_key(|(_, attempt, _)| attempt.started_at)?;

    let key = AttemptKey { task: task.key.clone(), number: attempt.number };
    Some(v1::StartingServer {
        worker: WorkerKey { attempt: key, rank: 0 }.to_string(),
        last_probe: truncate_with_ellipsis(&probe, PROBE_BYTES_MAX),
        is_slow: attempt.started_at.is_some_and(|at| now.since(at) >= USUAL_START),
    })
}

fn last_probe(
    soft_state: &LeaderSoftState,
    state: &State,
    task: &Task,
    attempt: &Attempt,
) -> Option<String> {
    let agents_check = || {
        let problem = worker_report(soft_state, task, attempt)?.not_ready;
        (!problem.is_empty()).then_some(problem)
    };
    let Parent::Revision { deployment, revision: number } = &task.key.parent else {
        return agents_check();
    };

    let revision = state.deployment(&task.key.project, deployment)?.revision(*number)?;
    // Gateways do not know of a replica until it has passed its agent's check.
    if !revision.has_passed_ready_check(task) {
        return agents_check();
    }
    if revision.spec.protocol == Protocol::None || revision.spec.is_published() {
        return None;
    }
    if revision.state.is_rolling()
        && routes::project_gateways(state, &task.key.project).next().is_none()
    {
        return Some(NO_GATEWAY.to_owned());
    }

    let key = (task.key.project.clone(), deployment.clone(), *number);
    let reports = soft_state.current_reports(state, &key);
    let mut views = reports.iter().filter_map(|report| replica_health(report, task));
    // One gateway that cannot reach the replica says more about that gateway.
    if views.clone().any(|view| view.ready) {
        return None;
    }
    views.find(|view| !view.not_ready.is_empty()).map(|view| view.not_ready.clone())
}
