//! Finds the results of a model that a gate compares with: the champion, or the anchor, which is a
//! second baseline. Unless stored results are allowed, these come from reference tasks, which run an
//! evaluation with that model, or restore it from the cache. With `test:` that is the model's own
//! evaluation, with `server:` the run's client with the model's own server, and otherwise the run's.

use runyard_blobs::BlobStore;
use runyard_leader::content_key::StageCode;
use runyard_leader::content_key::{self, CacheKeyInputs};
use runyard_leader::expressions::TaskEnv;
use runyard_leader::model_places::CommittedModels;
use runyard_leader::private_server::joint_variables;
use runyard_leader::release::RunInState;
use runyard_pipeline::{ModelRef, Stage};
use runyard_state::entity::{ModelVersion, ReleasedStage, ResolvedSource, Run, Task, TaskState};
use runyard_state::{AddReferenceTask, Command, State};
use runyard_types::{Digest, StageName, TaskKey};

use super::job::JobSide;
use super::released_run::ReleaseLookup;
use super::rows;
use super::siblings::SiblingTasks;

const STAGE_NAME_CHARS_MAX: usize = 63;

/// The evaluation stage whose results a gate checks.
#[derive(Clone, Copy)]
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
    /// Results that need no reference task: those of the model's release, or of another stage.
    Stored(JobSide),
    /// All reference tasks have succeeded.
    Evaluated {
        label: String,
        root: Digest,
        tasks: Vec<&'a Task>,
        siblings: Vec<SiblingTasks<'a>>,
    },
}

/// A champion, an anchor, or another release that production serves.
pub(super) struct BaselineModel<'a> {
    /// `champion`, `anchor` or `production`.
    pub(super) role: &'static str,
    pub(super) reference: &'a ModelRef,
    pub(super) version: &'a ModelVersion,
    pub(super) release: &'a ReleaseLookup,
}

impl BaselineModel<'_> {
    pub(super) fn label(&self) -> String {
        format!("{}@{}", self.reference.name, self.version.number)
    }
}

impl<'a> Evaluation<'a> {
    /// Returns the results with which the weights `root` were released.
    ///
    /// # Errors
    /// Fails if they are gone, or the run may not read them.
    pub(super) fn released_results(
        &self,
        release: &ReleaseLookup,
        label: &str,
        root: Digest,
    ) -> Result<JobSide, String> {
        let Self { store, state, run, stage } = *self;
        let release = release.as_ref().map_err(String::clone)?;
        let then = release.loaded.in_state();
        // They have a row for each example, which may be captured traffic.
        if state.has_captures(&run.project) && run.policy.is_fork() {
            return Err(format!("a fork's run may not read the results of {}", then.run.name));
        }
        let results = release.results(store, label, root);
        let mut results = results
            .ok_or_else(|| format!("the results of {} are no longer stored", then.run.name))?;

        // An evaluation key leaves out the contents of mounts, so it cannot show that they have changed.
        let mounts = mount_fingerprints(RunInState { state, run }, stage);
        if mounts.contains(&None)
            || release.evaluation().is_some_and(|it| mount_fingerprints(then, it) != mounts)
        {
            let key = Digest::of(results.evaluation_key.as_bytes()).to_string();
            results.siblings.iter_mut().for_each(|sibling| sibling.evaluation_key.clone_from(&key));
            results.evaluation_key = key;
        }
        Ok(results)
    }

    /// Returns the evaluation with which `model` was released, combined with this run's test.
    ///
    /// # Errors
    /// Returns why the run cannot repeat that evaluation.
    pub(super) fn released_stage(
        &self,
        model: &BaselineModel<'_>,
    ) -> Result<ReleasedStage, String> {
        let Self { store, state, run, stage } = *self;
        let release = model.release.as_ref().map_err(String::clone)?;
        let released_by = release.released_by(stage);
        let mut added = run.released_stages.values();
        match added.find(|it| it.gate == *released_by && it.definition.name == stage.name) {
            Some(added) => Ok(ReleasedStage::clone(added)),
            None => release.stage_for(store, RunInState { state, run }, stage),
        }
    }

    /// Looks up the evaluation of `model`: by `released`, or else by this run's stage.
    pub(super) fn baseline(
        &self,
        model: &BaselineModel<'_>,
        released: Option<&ReleasedStage>,
    ) -> Result<Baseline<'a>, String> {
        let Self { state, run, .. } = *self;
        let BaselineModel { role, reference, version, .. } = *model;
        let (label, root) = (model.label(), version.root);
        let stage = released.map_or(self.stage, |released| &released.definition);

        let input = stage.evaluates.first().ok_or_else(|| {
            format!(
                "stage {} has no model input to swap; add `evaluates:` so that it can evaluate {reference}",
                stage.name
            )
        })?;

        let add_evaluation = |role: &str, root| -> Result<Baseline<'a>, String> {
            Ok(Baseline::Add(Box::new(Command::AddReferenceTask(AddReferenceTask {
                project: run.project.clone(),
                run: run.name.clone(),
                stage: stage.name.clone(),
                name: self.free_stage_name(role)?,
                input: input.to_string(),
                root,
                released: released.cloned().map(Box::new),
            }))))
        };
        let find_tasks =
            |root| reference_tasks(state, run, &stage.name, root, released.map(|it| &it.gate));
        let tasks = find_tasks(root);
        if tasks.is_empty() {
            return add_evaluation(role, root);
        }

        let mut siblings = Vec::new();
        for sibling in &version.siblings {
            let (seed, model) = (sibling.seed, sibling.root.to_string());
            let tasks = find_tasks(sibling.root);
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

    /// Returns the key that identifies everything around the weights.
    fn key(&self, tasks: &[&Task]) -> Result<Digest, String> {
        let keys = self.map_key_inputs(tasks, |inputs, code| code.key(&inputs))?;
        Ok(match keys.as_slice() {
            [key] => *key,
            keys => Digest::of(&runyard_types::encode(&keys)),
        })
    }

    /// Names what differs around the weights between a baseline's task and the candidate's.
    pub(super) fn describe_changes(
        &self,
        baseline: &Task,
        candidate: &Task,
    ) -> Result<Vec<String>, String> {
        let [before, now] = [baseline, candidate]
            .map(|task| self.map_key_inputs(&[task], |it, code| code.add_to(it)));
        Ok(before?
            .iter()
            .zip(now?)
            .flat_map(|(before, now)| now.describe_changes_since(before))
            .collect())
    }

    /// Applies `map` to the cache key's inputs of each task of one stage, without the model input. The files
    /// come separately.
    fn map_key_inputs<T>(
        &self,
        tasks: &[&Task],
        map: impl Fn(CacheKeyInputs, &StageCode) -> T,
    ) -> Result<Vec<T>, String> {
        let Self { store, state, run, .. } = *self;
        let Some(first) = tasks.first() else { return Ok(Vec::new()) };
        let stage = run.definition_of(first).unwrap_or(self.stage);
        let mut code = StageCode::default();

        let mut mapped = Vec::new();
        for task in tasks {
            let env = joint_variables(&TaskEnv { state, run, stage, task })?;
            let mut inputs = task.inputs.clone();
            inputs
                .retain(|input| stage.evaluates.first().is_none_or(|it| it.as_str() != input.name));
            for input in &mut inputs {
                input.warning = None;
                // Ignore mount fingerprints, which may be unknown for one side. The rows show
                // whether the examples are the same.
                if let ResolvedSource::Mount { fingerprint, .. } = &mut input.source {
                    *fingerprint = None;
                }
            }
            let code = code.get_or_read(stage, &env, |server_values| {
                content_key::stage_code_files(store, run, stage, Some(first), server_values)
            })?;
            let mut key =
                content_key::components(run, stage, task, &inputs, &env, &Default::default());
            // Whether a file is replaced depends on the weights, which this key must not.
            if stage.definitions().flat_map(|it| &it.model_places).any(|it| !it.is_declared) {
                CommittedModels::mark_replaced(&mut key);
            }
            mapped.push(map(key, code));
        }
        Ok(mapped)
    }
}

fn mount_fingerprints(
    RunInState { state, run }: RunInState<'_>,
    stage: &Stage,
) -> Vec<Option<Digest>> {
    let first = state.stage_tasks(&run.project, &run.name, &stage.name).take(1);
    let fingerprints = first.flat_map(|task| &task.inputs).filter_map(|input| {
        let ResolvedSource::Mount { fingerprint, .. } = input.source else { return None };
        Some(fingerprint)
    });
    fingerprints.collect()
}

/// Finds the reference tasks that evaluate the model `root`: as the gate `released_by` judged it, or
/// else with the run's own stage. It matches by model rather than by name, because an alias may have
/// moved, and the anchor may be the champion.
pub(super) fn reference_tasks<'a>(
    state: &'a State,
    run: &Run,
    evaluation: &StageName,
    root: Digest,
    released_by: Option<&TaskKey>,
) -> Vec<&'a Task> {
    let evaluates_model = |task: &Task| {
        task.stage.as_ref() == Some(evaluation)
            && task.variant.as_deref().is_some_and(|(_, model)| *model == root)
            && run.released_stage(task).map(|released| &released.gate) == released_by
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
            "version: 3\nname: digits\nstages:\n  train: { run: 'true', outputs: { model: { path: out, type: model } } }\n  eval: { evaluates: { model: train.model }, run: 'true', results: rows.csv }\n",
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
                released: None,
            })
        };
        let found = |env: &StateFixture, released_by: Option<&TaskKey>, root| {
            let run = "digits-1".parse().expect("a run");
            let project = runyard_types::ProjectName::default_project();
            let run = env.state.run(&project, &run).expect("it is there");
            let evaluation = run.pipeline.stage("eval").expect("it is there");
            reference_tasks(&env.state, run, &evaluation.name, root, released_by)
                .first()
                .map(|task| task.key.to_string())
        };
        assert_eq!(found(&env, None, roots[0]), None);
        env.ok(reference("eval.champion", roots[0]));
        assert_eq!(found(&env, None, roots[0]).as_deref(), Some("digits-1/eval.champion"));
        // The alias has moved, so the previous champion's rows do not apply.
        assert_eq!(found(&env, None, roots[1]), None);
        assert_eq!(found(&env, Some(&runyard_test_state::task("digits-9/gate")), roots[0]), None);
        env.ok(reference("eval.champion-2", roots[1]));
        assert_eq!(found(&env, None, roots[1]).as_deref(), Some("digits-1/eval.champion-2"));
        assert_eq!(found(&env, None, roots[0]).as_deref(), Some("digits-1/eval.champion"));
    }
}
