//! Finds the user who started a run by hand and chose its code. The agent of a workstation gives its
//! owner's Hugging Face login only to that owner's runs.

use runyard_state::State;
use runyard_state::entity::{Run, Task, TriggerEvent};
use runyard_types::RunName;

/// Maximum number of runs that are followed to the origins of a task's code.
const RUNS_MAX: usize = 32;

/// Returns the user who started `run` by hand, and every run that it or its `task` has code from.
/// Returns `None` if one of those is archived, because the state then does not say who started it.
pub(crate) fn started_by<'a>(
    state: &'a State,
    run: &'a Run,
    task: Option<&'a Task>,
) -> Option<&'a str> {
    let user = run.principal.as_str();
    let mut pending = vec![(run, task)];
    for _ in 0..RUNS_MAX {
        let Some((run, task)) = pending.pop() else { return Some(user) };
        if run.principal != user || run.owner() != user || !is_started_by_hand(run) {
            return None;
        }

        if let Some(original) = copied_run(run) {
            let shell = run.policy.shell.as_ref();
            let origin = shell.and_then(|shell| state.tasks.get(shell.origin.as_ref()?));
            pending.push((state.run(&run.project, original)?, origin.map(|task| &**task)));
        }
        if let Some(released) = task.and_then(|task| run.released_stage(task)) {
            pending.push((state.run(&run.project, released.gate.run()?)?, None));
        }
    }
    None
}

fn is_started_by_hand(run: &Run) -> bool {
    // A run at a ref has a trigger too. That ref is a branch or a tag, and never a pull request's.
    let trigger = run.policy.trigger.as_ref();
    run.policy.data_firing.is_none()
        && trigger.is_none_or(|trigger| matches!(trigger.event, TriggerEvent::Manual))
}

/// Returns the run whose code a resubmission, a shell, a reproduction or a repeat has.
fn copied_run(run: &Run) -> Option<&RunName> {
    let policy = &run.policy;
    let shell_origin = policy.shell.as_ref().and_then(|shell| shell.origin.as_ref()?.run());
    let reproduced = policy.reproduces.as_ref().map(|reproduction| &reproduction.original_run);
    let repeated = policy.manual.as_ref().and_then(|manual| manual.repeats.as_ref());
    run.resubmits.as_ref().or(shell_origin).or(reproduced).or(repeated)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_state::entity::{ManualStart, PullRequestOrigin, ShellSetup};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::ProjectName;

    use super::*;
    use crate::desired_set::desired_set;

    const FILE: &str = "version: 3\nname: p\nstages: { a: { run: x } }\n";

    /// Returns a state with `p-1` of ann, `p-2` of bob, and `p-3` for a fork.
    fn three_runs() -> StateFixture {
        let mut env = StateFixture::new();
        env.submit(FILE);
        env.submit_with(FILE, |run| run.idempotency.principal = "bob".into());
        env.submit(FILE);
        env.mark_as_fork("p-3");
        env
    }

    fn run(env: &StateFixture, name: &str) -> Run {
        let name = name.parse().expect("a name");
        Run::clone(env.state.run(&ProjectName::default_project(), &name).expect("a run"))
    }

    #[test]
    fn worker_names_the_user_who_started_its_run_by_hand() {
        let mut env = three_runs();
        env.node("n1", &[]);
        for key in ["p-1/a", "p-2/a", "p-3/a"] {
            env.queue(key, Vec::new());
            env.place(key, &["n1"]);
        }

        let set = desired_set(&env.state, 1, 1, &"n1".parse().expect("a name"));
        let specs = set.workers.iter().filter_map(|worker| worker.spec.as_ref());
        let users: Vec<_> = specs.map(|spec| spec.started_by.as_str()).collect();
        assert_eq!(users, ["ann", "bob", ""]);
    }

    #[test]
    fn only_a_run_at_a_ref_has_both_a_trigger_and_a_starter() {
        let env = three_runs();
        for (event, expected) in [
            (TriggerEvent::Manual, Some("ann")),
            (TriggerEvent::Push, None),
            (TriggerEvent::PullRequest(PullRequestOrigin::default()), None),
        ] {
            let mut triggered = run(&env, "p-3");
            triggered.policy.trigger.as_mut().expect("a trigger").event = event;
            assert_eq!(started_by(&env.state, &triggered, None), expected);
        }
    }

    #[test]
    fn run_that_another_user_has_retried_has_no_starter() {
        let env = three_runs();
        for (name, expected) in [("p-1", Some("ann")), ("p-2", None)] {
            let retried = Run { retried_by: Some("ann".into()), ..run(&env, name) };
            assert_eq!(started_by(&env.state, &retried, None), expected);
        }
        let retried = Run { retried_by: Some("bob".into()), ..run(&env, "p-1") };
        assert_eq!(started_by(&env.state, &retried, None), None);
    }

    #[test]
    fn copy_has_a_starter_only_if_the_same_user_started_the_original() {
        let env = three_runs();
        for (original, expected) in
            [("p-1", Some("ann")), ("p-2", None), ("p-3", None), ("p-9", None)]
        {
            let [mut repeat, mut shell, mut resubmission] = [(); 3].map(|()| run(&env, "p-1"));
            let name: Option<RunName> = original.parse().ok();
            let manual = ManualStart { repeats: name.clone(), ..ManualStart::default() };
            repeat.policy.manual = Some(Box::new(manual));
            let origin = Some(task(&format!("{original}/a")));
            shell.policy.shell = Some(Arc::new(ShellSetup { origin, ..ShellSetup::default() }));
            resubmission.resubmits = name;

            for copy in [repeat, shell, resubmission] {
                assert_eq!(started_by(&env.state, &copy, None), expected, "{original}");
            }
        }
    }
}
