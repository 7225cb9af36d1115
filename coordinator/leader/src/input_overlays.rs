//! Decides which tasks may get their large inputs through an overlay mount on their workspace.

use runyard_pipeline::{EvaluationServer, PreparationStep};
use runyard_state::State;
use runyard_state::entity::Task;

/// The variables with which a stage names a daemon that starts containers for it. The daemon runs
/// outside the overlay, and would see inputs of zeros.
const ENGINE_VARIABLES: [&str; 2] = ["DOCKER_HOST", "CONTAINER_HOST"];
/// The programs that have a daemon start a process, which is outside the overlay too.
const DAEMON_CLIENTS: [&str; 6] = ["ssh", "pdsh", "srun", "sbatch", "salloc", "systemd-run"];

/// Returns whether the task's workers may have an overlay.
pub(crate) fn allows_overlay(state: &State, task: &Task) -> bool {
    let run = task.key.run().and_then(|run| state.run(&task.key.project, run));
    let stage = run.and_then(|run| run.definition_of(task));
    // A fetch moves files into its workspace from outside, which a mount would prevent.
    let is_fetch = stage
        .and_then(|stage| stage.preparation.as_ref())
        .is_some_and(|preparation| preparation.step == PreparationStep::Fetch);

    let command = stage.and_then(|stage| stage.run.as_deref()).unwrap_or_default();
    let mut words = command.split(|c: char| !c.is_alphanumeric() && !"-_.".contains(c));

    !is_fetch
        && !words.any(|word| DAEMON_CLIENTS.contains(&word))
        && !task.env.keys().any(|name| {
            ENGINE_VARIABLES.contains(&name.trim_start_matches(EvaluationServer::PREFIX))
        })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use runyard_test_state::{StateFixture, task};

    use super::*;

    #[test]
    fn overlay_needs_a_stage_that_names_no_daemon() {
        let allows = |command: &str, variable: &str| {
            let mut env = StateFixture::new();
            env.submit(&format!("version: 3\nname: p\nstages: {{ a: {{ run: '{command}' }} }}\n"));
            let mut task = Task::clone(env.state.tasks.get(&task("p-1/a")).expect("a task"));
            task.env = BTreeMap::from([(variable.to_owned(), "x".to_owned())]).into();
            allows_overlay(&env.state, &task)
        };
        assert!(allows("ls .ssh", "SEED"));
        assert!(!allows("x", "DOCKER_HOST"));
        assert!(!allows("x;/usr/bin/srun y", "SEED"));
    }
}
