//! Finds the one task that prunes for a stage with `for-each` or a matrix.
//!
//! Each task adds its own table without pruning. The task whose table came last waits until the others
//! have succeeded, and then sends all tables again, only to name the rows that stay. The order is that
//! of [`Capture::tables`], so a new leader comes to the same result.

use runyard_pipeline::Stage;
use runyard_state::State;
use runyard_state::entity::{Capture, Fingerprint, Run, Task, TaskState};
use tonic::Status;

/// The tables of one output of a stage, as seen by the task that sends.
pub(super) struct TaskTables<'a> {
    output: &'a str,
    sender: &'a Task,
    others: Vec<&'a Task>,
}

impl<'a> TaskTables<'a> {
    /// Returns `None` if the sender's table is the stage's only one.
    pub(super) fn of(
        state: &'a State,
        (run, stage, sender): (&Run, &Stage, &'a Task),
        output: &'a str,
    ) -> Option<Self> {
        let tasks = state.stage_tasks(&run.project, &run.name, &stage.name).map(|it| &**it);
        let others: Vec<&Task> = tasks.filter(|task| task.key != sender.key).collect();
        let has_several = stage.fan_out().is_matrix_or_shards() && !others.is_empty();
        has_several.then_some(Self { output, sender, others })
    }

    pub(super) fn count(&self) -> usize {
        self.others.len() + 1
    }

    /// Returns the name of the table of the task's running attempt in [`Capture::tables`].
    pub(super) fn fingerprint(&self, task: &Task) -> Option<Fingerprint> {
        let attempt = task.attempts.last().filter(|attempt| attempt.outcome.is_none())?;
        Some(Fingerprint::of(&(&task.key, attempt.number, attempt.placed_at, self.output)))
    }

    /// Returns the roots of the other tasks' outputs if the sender is to prune, and otherwise none.
    ///
    /// # Errors
    /// Is `Unavailable` while tasks that have sent their tables earlier have yet to end.
    pub(super) fn outputs_to_prune_with(&self, capture: &Capture) -> Result<Vec<String>, Status> {
        // A request that was repeated has several positions, of which the first counts.
        let position = |task: &Task| {
            let table = self.fingerprint(task)?;
            capture.tables.iter().position(|it| *it == table)
        };
        let own = position(self.sender).unwrap_or(usize::MAX);

        let mut roots = Vec::new();
        for task in &self.others {
            if task.state == TaskState::Succeeded {
                let output = task.result.outputs.get(self.output).ok_or_else(|| {
                    let cause = format!("{} no longer has its table; start a new run", task.key);
                    Status::failed_precondition(cause)
                })?;
                roots.push(output.root.to_string());
            } else if position(task).is_none_or(|other| other > own) {
                return Ok(Vec::new());
            }
        }
        if roots.len() < self.others.len() {
            return Err(Status::unavailable("the stage's other tasks have yet to end"));
        }
        Ok(roots)
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::{OutputRoot, TaskResult};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::{CaptureSettings, Cause, Digest, Outcome};
    use tonic::Code;

    use super::*;

    const FIRST: &str = "t-1/score[0]";
    const SECOND: &str = "t-1/score[1]";

    fn tables<'a>(state: &'a State, key: &str) -> TaskTables<'a> {
        let sender: &Task = state.tasks.get(&task(key)).expect("a task");
        let run: &Run =
            state.run(&sender.key.project, sender.key.run().expect("a name")).expect("a run");
        let stage = run.definition_of(sender).expect("a stage");
        TaskTables::of(state, (run, stage, sender), "scores").expect("several tasks")
    }

    fn send(env: &StateFixture, capture: &mut Capture, key: &str) {
        let tables = tables(&env.state, key);
        capture.tables.extend(tables.fingerprint(tables.sender));
    }

    fn ask(env: &StateFixture, capture: &Capture, key: &str) -> Result<usize, Code> {
        let roots = tables(&env.state, key).outputs_to_prune_with(capture);
        roots.map(|roots| roots.len()).map_err(|status| status.code())
    }

    #[test]
    fn last_sender_prunes_only_after_the_other_task_has_succeeded() {
        let failure = Outcome::Ended { cause: Cause::Failure, reason: "exit 1".into() };
        for (outcome, outputs) in [(Outcome::Succeeded, 1), (failure, 0)] {
            let mut env = StateFixture::new();
            env.node("a", &[]);
            env.submit(
                "version: 3\nname: t\nstages:\n  score: { run: x, matrix: { axes: { part: [1, 2] } }, \
                 resources: { cpu: 0.1 }, outputs: { scores: s.csv } }\n",
            );
            let [_, second] = [FIRST, SECOND].map(|key| {
                env.queue(key, Vec::new());
                env.place(key, &["a"])
            });
            let settings = CaptureSettings::new("scores".parse().expect("a name"));
            let mut capture =
                Capture::new(task(FIRST).project, "churn".parse().expect("a name"), settings);

            send(&env, &mut capture, SECOND);
            assert_eq!(ask(&env, &capture, SECOND), Ok(0));
            send(&env, &mut capture, FIRST);
            // A repeated request must not make the tasks wait for each other.
            send(&env, &mut capture, SECOND);
            assert_eq!(ask(&env, &capture, SECOND), Ok(0));
            assert_eq!(ask(&env, &capture, FIRST), Err(Code::Unavailable));

            let root =
                OutputRoot { root: Digest::of(b"rows"), kind: "files".into(), bytes: 1, files: 1 };
            let result = TaskResult {
                outputs: [("scores".to_owned(), root)].into(),
                ..TaskResult::default()
            };
            env.finish(second, outcome, 0, result);
            assert_eq!(ask(&env, &capture, FIRST), Ok(outputs));
        }
    }
}
