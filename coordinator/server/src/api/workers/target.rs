//! Resolves a target to a running worker, and authorizes access to that worker.
//!
//! A *target* is what a user names, such as a run, stage, task, attempt or worker.

use runyard_requests::auth::authorization::{self, AuthzContext};
use runyard_requests::names::{self, ResolvedTarget};
use runyard_state::State;
use runyard_state::entity::{Role, WorkerPhase};
use runyard_types::{AttemptKey, NodeName, Parent, ProjectName, WorkerKey};
use tonic::Status;

/// Maximum number of workers listed in the error for an ambiguous target.
const NAMED_MAX: usize = 5;

/// A running worker and its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WorkerLocation {
    pub(super) worker: WorkerKey,
    pub(super) node: NodeName,
}

/// Returns the only running worker of a target. `rank` selects a worker of a gang. Returns `None`
/// if no worker is running yet but one has been placed.
pub(super) fn find(
    state: &State,
    project: &ProjectName,
    text: &str,
    rank: Option<u32>,
) -> Result<Option<WorkerLocation>, Status> {
    let target = names::resolve_target(state, project, text)?;

    let mut running = Vec::new();
    let mut is_starting = false;
    for task in target.tasks(state) {
        for attempt in &task.attempts {
            for (worker_rank, worker) in (0..).zip(&attempt.workers) {
                let is_selected = match target {
                    ResolvedTarget::Attempt(_, target_attempt) => attempt.number == target_attempt,
                    ResolvedTarget::Worker(_, target_attempt, target_rank) => {
                        (attempt.number, worker_rank) == (target_attempt, target_rank)
                    }
                    _ => true,
                };
                if !is_selected || rank.is_some_and(|rank| rank != worker_rank) {
                    continue;
                }

                is_starting |= attempt.outcome.is_none() && worker.phase < WorkerPhase::Running;
                if worker.phase == WorkerPhase::Running {
                    let attempt = AttemptKey { task: task.key.clone(), number: attempt.number };
                    let worker_key = WorkerKey { attempt, rank: worker_rank };
                    running.push(WorkerLocation { worker: worker_key, node: worker.node.clone() });
                }
            }
        }
    }

    match running.len() {
        0 if is_starting => Ok(None),
        0 => {
            let rank_clause = rank.map_or_else(String::new, |rank| format!(" with rank {rank}"));
            Err(Status::failed_precondition(format!(
                "{text} has no running worker{rank_clause}; check its status with `runyard describe {text}`"
            )))
        }
        1 => Ok(running.pop()),
        count => {
            let mut names: Vec<String> = running
                .iter()
                .take(NAMED_MAX)
                .map(|location| location.worker.to_string())
                .collect();
            if count > NAMED_MAX {
                names.push("…".to_owned());
            }
            Err(Status::invalid_argument(format!(
                "{count} workers of {text} are running; specify one (use `--rank` for a gang): {}",
                names.join(", ")
            )))
        }
    }
}

/// Checks that a user may run commands in a worker. That is allowed for operators, and for the
/// run's owner, who could have run the same command there anyway. Replicas belong to no run and so
/// have no owner.
pub(super) fn authorize(
    state: &State,
    user: &str,
    token_id: &str,
    location: &WorkerLocation,
) -> Result<(), Status> {
    let task = &location.worker.attempt.task;
    let owner = match &task.parent {
        Parent::Stage { run, .. } => state.run(&task.project, run).map(|run| run.owner()),
        Parent::Revision { .. } => None,
    };
    let is_owner = owner == Some(user);

    let role = if is_owner { Role::Submitter } else { Role::Operator };
    let scope = authorization::AuthzScope::Project(task.project.clone());
    let requirement =
        AuthzContext { token_id: token_id.to_owned(), session: None, role: Some(role), scope };
    requirement.authorize(state).map_err(|status| {
        if is_owner {
            return status;
        }
        let ownership = owner.map_or_else(
            || "is a deployment replica".to_owned(),
            |owner| format!("belongs to a run owned by {owner}"),
        );
        Status::new(status.code(), format!("{} {ownership}: {}", location.worker, status.message()))
    })
}

#[cfg(test)]
mod tests {
    use runyard_state::{Command, ReportWorkers, WorkerStep};
    use runyard_test_state::StateFixture;
    use tonic::Code;

    use super::*;

    const TWO: &str =
        "version: 3\nname: two\nstages:\n  a: { run: x, nodes: 2 }\n  b: { run: x }\n";

    #[test]
    fn exec_target_resolves_to_at_most_one_running_worker() {
        let mut env = StateFixture::new();
        for name in ["n1", "n2"] {
            env.node(name, &[]);
        }
        env.submit(TWO);
        let project = ProjectName::default_project();
        let ask = |env: &StateFixture, text: &str, rank| {
            let found = find(&env.state, &project, text, rank);
            let name = |place: WorkerLocation| place.worker.to_string();
            found.map(|place| place.map_or_else(String::new, name)).map_err(|status| status.code())
        };
        assert_eq!(ask(&env, "two-1", None), Err(Code::FailedPrecondition));
        for (stage, nodes) in [("two-1/a", &["n1", "n2"][..]), ("two-1/b", &["n1"])] {
            env.queue(stage, Vec::new());
            let attempt = env.place(stage, nodes);
            assert_eq!(ask(&env, stage, None), Ok(String::new()), "it is being prepared");
            // No worker of a gang starts until all are prepared.
            for step in [WorkerStep::Prepared { port: 0 }, WorkerStep::Running { port: 0 }] {
                for (rank, name) in (0..).zip(nodes) {
                    let key = WorkerKey { attempt: attempt.clone(), rank };
                    let (node, items) = (name.parse().expect("a name"), vec![(key, step.clone())]);
                    env.ok(Command::ReportWorkers(ReportWorkers { node, items }));
                }
            }
        }
        assert_eq!(ask(&env, "two-1/b", None), Ok("two-1/b.1:0".to_owned()));
        assert_eq!(ask(&env, "two-1/a", None), Err(Code::InvalidArgument));
        assert_eq!(ask(&env, "two-1/a", Some(1)), Ok("two-1/a.1:1".to_owned()));
        assert_eq!(ask(&env, "two-1/a.1:0", None), Ok("two-1/a.1:0".to_owned()));
        assert_eq!(ask(&env, "two-1/a", Some(2)), Err(Code::FailedPrecondition));
        assert_eq!(ask(&env, "two-1/c", None), Err(Code::NotFound));
    }
}
