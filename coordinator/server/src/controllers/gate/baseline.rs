//! Finds the results of a model that a gate compares with: the champion, or the anchor, which is a
//! second baseline. Unless stored results are allowed, these come from reference tasks, which repeat
//! the run's own evaluation with that model, or restore it from the cache.

use std::collections::BTreeMap;

use runyard_blobs::BlobStore;
use runyard_leader::content_key;
use runyard_leader::expressions::TaskEnv;
use runyard_leader::resolve::model_version;
use runyard_pipeline::{ModelRef, Stage};
use runyard_state::entity::{ResolvedSource, Run, Task, TaskState};
use runyard_state::{AddReferenceTask, Command, State};
use runyard_types::{Digest, Name, StageName};

use super::job::JobSide;
use super::rows;
use super::siblings::SiblingTasks;
use super::stored_rows::stored_results;

const STAGE_NAME_CHARS_MAX: usize = 63;

/// The evaluation stage whose results a gate checks.
pub(super) struct Evaluation<'a> {
    pub(super) store: &'a BlobStore,
    pub(super) state: &'a State,
    pub(super) run: &'a Run,
    pub(super) stage: &'a Stage,
}

/// How far the evaluation of a champion or an anchor has got.
pub(super) enum Baseline<'a> {
    /// There is no such model.
    Nothing,
    /// This command starts the evaluation.
    Add(Box<Command>),
    Wait,
    /// The model cannot be evaluated, for this reason.
    Broken(String),
    /// The results with which the model passed its own gate.
    Stored(JobSide),
    /// All reference tasks have succeeded.
    Evaluated {
        label: String,
        root: Digest,
        tasks: Vec<&'a Task>,
        siblings: Vec<SiblingTasks<'a>>,
    },
}

impl<'a> Evaluation<'a> {
    /// Returns the name of the input that holds the model under test.
    pub(super) fn model_input_name(&self) -> Option<&'a str> {
        self.stage.evaluates.iter().next().map(Name::as_str)
    }

    /// Looks up the evaluation of `model`, whose `role` is `champion` or `anchor`. Stored results
    /// are taken from `stored_in`, if it is given and has them.
    pub(super) fn baseline(
        &self,
        role: &str,
        model: &ModelRef,
        root: Digest,
        stored_in: Option<&State>,
    ) -> Result<Baseline<'a>, String> {
        let Self { store, state, run, stage } = *self;
        let version = model_version(state, &run.project, model).ok();
        let label = version.map_or_else(
            || model.to_string(),
            |version| format!("{}@{}", model.name, version.number),
        );

        // Stored results have a row for each example, which may be captured traffic.
        let has_captures = state.has_captures(&run.project);
        let stored = stored_in
            .filter(|_| !(has_captures && run.policy.is_fork()))
            .and_then(|state| stored_results(store, state, &run.project, model, root, &label));
        if let Some(results) = stored {
            return Ok(Baseline::Stored(results));
        }

        let input = self.model_input_name().ok_or_else(|| {
            format!(
                "stage {} has no model input to swap; add `evaluates:` so that it can evaluate {model}",
                stage.name
            )
        })?;
        if stage.matrix.is_some() && !state.version_supports_matrix_references() {
            return Ok(Baseline::Broken(format!(
                "stage {} has a matrix, so it needs state version 4 to evaluate the {role}; finish \
                 the cluster's upgrade",
                stage.name
            )));
        }

        let add_evaluation = |role: &str, root| -> Result<Baseline<'a>, String> {
            Ok(Baseline::Add(Box::new(Command::AddReferenceTask(AddReferenceTask {
                project: run.project.clone(),
                run: run.name.clone(),
                stage: stage.name.clone(),
                name: self.free_stage_name(role)?,
                input: input.to_owned(),
                root,
            }))))
        };
        let tasks = reference_tasks(state, run, stage, input, root);
        if tasks.is_empty() {
            return add_evaluation(role, root);
        }

        let mut siblings = Vec::new();
        for sibling in version.iter().flat_map(|version| &version.siblings) {
            let (seed, model) = (sibling.seed, sibling.root.to_string());
            let tasks = reference_tasks(state, run, stage, input, sibling.root);
            if tasks.is_empty() {
                return add_evaluation(&format!("{role}-seed{seed}"), sibling.root);
            }
            siblings.push(SiblingTasks { seed, model, tasks });
        }

        let sibling_tasks = siblings.iter().flat_map(|sibling| &sibling.tasks);
        let all_tasks: Vec<&Task> = tasks.iter().chain(sibling_tasks).copied().collect();
        if all_tasks.iter().any(|task| !task.state.is_final()) {
            return Ok(Baseline::Wait);
        }

        // Name a task that failed, rather than one that was cancelled because of it.
        let unsuccessful = all_tasks.iter().filter(|task| task.state != TaskState::Succeeded);
        Ok(match unsuccessful.min_by_key(|task| task.state == TaskState::Cancelled) {
            None => Baseline::Evaluated { label, root, tasks, siblings },
            Some(task) => Baseline::Broken(format!(
                "failed to evaluate the {role} ({}): {}; see `runyard logs {}`",
                task.state.as_str(),
                task.reason,
                task.key
            )),
        })
    }

    /// Returns a name such as `eval.champion`, or `eval.champion-2` if the run has that already.
    /// The evaluation's name is shortened if necessary.
    fn free_stage_name(&self, role: &str) -> Result<StageName, String> {
        let mut suffix = format!(".{role}");
        let mut number = 1;
        loop {
            let stem_chars = STAGE_NAME_CHARS_MAX.saturating_sub(suffix.len());
            let stem: String = self.stage.name.as_str().chars().take(stem_chars).collect();
            let name = StageName::new(&(stem + &suffix)).map_err(|error| error.to_string())?;
            if !self.run.stages.contains_key(&name) {
                return Ok(name);
            }
            number += 1;
            suffix = format!(".{role}-{number}");
        }
    }

    /// Lists the results that `tasks` produced for one model: one side of the gate's comparison.
    pub(super) fn model_results(
        &self,
        label: String,
        model: String,
        tasks: &[&Task],
    ) -> Result<JobSide, String> {
        let evaluation_key = self.key(tasks)?.to_string();
        let parts = rows::list(self.store, tasks)?;
        Ok(JobSide { label, model, evaluation_key, parts, siblings: Vec::new() })
    }

    /// Returns the key that identifies the test: the content keys of `tasks` without the swapped
    /// model input.
    fn key(&self, tasks: &[&Task]) -> Result<Digest, String> {
        let Self { store, state, run, stage } = *self;
        let code = match run.code_root {
            Some(root) => {
                content_key::code_files(store, &run.project, root, stage, run.pipeline.version)
                    .map_err(|error| format!("failed to read the code snapshot: {error}"))?
            }
            None => BTreeMap::new(),
        };

        let mut keys = Vec::new();
        for task in tasks {
            let env = TaskEnv { state, run, stage, task }.variables()?;
            let mut inputs = task.inputs.clone();
            inputs.retain(|input| Some(input.name.as_str()) != self.model_input_name());
            for input in &mut inputs {
                input.warning = None;
                // Ignore mount fingerprints, which may be unknown for one side. The rows show
                // whether the examples are the same.
                if let ResolvedSource::Mount { fingerprint, .. } = &mut input.source {
                    *fingerprint = None;
                }
            }
            keys.push(content_key::components(run, stage, task, &inputs, &env, &code).key());
        }

        Ok(match keys.as_slice() {
            [key] => *key,
            keys => Digest::of(&runyard_types::encode(&keys)),
        })
    }
}

/// Finds the reference tasks that evaluate the model `root`. It matches by model rather than by
/// name, because an alias may have moved, and the anchor may be the champion.
fn reference_tasks<'a>(
    state: &'a State,
    run: &Run,
    evaluation: &Stage,
    input: &str,
    root: Digest,
) -> Vec<&'a Task> {
    let evaluates_model = |task: &Task| {
        let variant = task.variant.as_deref();
        task.stage.as_ref() == Some(&evaluation.name)
            && variant
                .is_some_and(|(swapped_input, model)| swapped_input == input && *model == root)
    };
    let tasks = |stage| state.stage_tasks(&run.project, &run.name, stage).map(|task| &**task);

    let mut added_stages =
        run.stages.keys().filter(|stage| run.pipeline.stage(stage.as_str()).is_none());
    let reference_stage =
        added_stages.find(|stage| tasks(*stage).next().is_some_and(evaluates_model));
    reference_stage.map(|stage| tasks(stage).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use runyard_test_state::StateFixture;

    use super::*;

    #[test]
    fn champion_reference_task_is_matched_by_model_digest() {
        let mut env = StateFixture::new();
        env.submit(
            "version: 1\nname: digits\nstages:\n  train: { run: 'true', outputs: { model: { path: out, type: model } } }\n  eval: { evaluates: { model: train.model }, run: 'true', results: rows.csv }\n",
        );
        let roots = [b"first", b"other"].map(|bytes| Digest::of(bytes));
        let reference = |name: &str, root| {
            Command::AddReferenceTask(AddReferenceTask {
                project: runyard_types::ProjectName::default_project(),
                run: "digits-1".parse().expect("a run"),
                stage: "eval".parse().expect("a stage"),
                name: name.parse().expect("a stage"),
                input: "model".into(),
                root,
            })
        };
        let found = |env: &StateFixture, input: &str, root| {
            let run = "digits-1".parse().expect("a run");
            let project = runyard_types::ProjectName::default_project();
            let run = env.state.run(&project, &run).expect("it is there");
            let evaluation = run.pipeline.stage("eval").expect("it is there");
            reference_tasks(&env.state, run, evaluation, input, root)
                .first()
                .map(|task| task.key.to_string())
        };
        assert_eq!(found(&env, "model", roots[0]), None);
        env.ok(reference("eval.champion", roots[0]));
        assert_eq!(found(&env, "model", roots[0]).as_deref(), Some("digits-1/eval.champion"));
        // The alias has moved, so the previous champion's rows do not apply.
        assert_eq!(found(&env, "model", roots[1]), None);
        assert_eq!(found(&env, "tokenizer", roots[0]), None);
        env.ok(reference("eval.champion-2", roots[1]));
        assert_eq!(found(&env, "model", roots[1]).as_deref(), Some("digits-1/eval.champion-2"));
        assert_eq!(found(&env, "model", roots[0]).as_deref(), Some("digits-1/eval.champion"));
    }
}
