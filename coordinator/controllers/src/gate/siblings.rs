//! Finds the results of a model's siblings: the models that the same training made with other seeds.

use runyard_blobs::BlobStore;
use runyard_pipeline::Stage;
use runyard_state::State;
use runyard_state::entity::{ResolvedSource, Run, Task};
use runyard_types::Name;

use super::job::JobSide;
use super::rows;

/// The tasks that evaluate one sibling.
pub(super) struct SiblingTasks<'a> {
    pub(super) seed: u32,
    /// The digest of the sibling's artifact, or empty if it is unknown.
    pub(super) model: String,
    pub(super) tasks: Vec<&'a Task>,
}

/// Returns the tasks of `run` that repeat its stage `evaluation` for further seeds.
pub(super) fn evaluated_siblings<'a>(
    state: &'a State,
    run: &Run,
    evaluation: &Stage,
) -> Vec<SiblingTasks<'a>> {
    let input = model_input(run, evaluation);
    let siblings = run.pipeline.siblings_of(&evaluation.name).map(|(seed, copy)| {
        let tasks = state.stage_tasks(&run.project, &run.name, &copy.name).map(|task| &**task);
        let tasks: Vec<&Task> = tasks.collect();
        let model = tasks.first().zip(input).and_then(|(task, input)| input_root(task, input));
        SiblingTasks { seed, model: model.unwrap_or_default(), tasks }
    });
    siblings.collect()
}

/// Returns the input that holds the model under test. Without `evaluates:`, that is the first one
/// which differs between the seeds.
pub(super) fn model_input<'a>(run: &Run, evaluation: &'a Stage) -> Option<&'a Name> {
    evaluation.evaluates.first().or_else(|| {
        let (_, copy) = run.pipeline.siblings_of(&evaluation.name).next()?;
        let mut inputs = evaluation.inputs.iter();
        inputs.find(|(name, input)| copy.inputs.get(*name) != Some(*input)).map(|(name, _)| name)
    })
}

/// Returns the digest of the tree that `task` got as `input`.
pub(super) fn input_root(task: &Task, input: &Name) -> Option<String> {
    let resolved = task.inputs.iter().find(|resolved| resolved.name == input.as_str())?;
    match &resolved.source {
        ResolvedSource::Tree(root) => Some(root.to_string()),
        ResolvedSource::Mount { .. } | ResolvedSource::Image(_) | ResolvedSource::Git { .. } => {
            None
        }
    }
}

/// Checks that the seeds differ only in the model that `evaluates:` names. A baseline gets the first
/// seed's other inputs, which would be unfair if, for example, the test set depended on the seed.
pub(super) fn check_same_test(
    evaluation: &Stage,
    first: &Task,
    siblings: &[SiblingTasks<'_>],
) -> Result<(), String> {
    if evaluation.evaluates.is_empty() {
        return Ok(());
    }

    for task in siblings.iter().filter_map(|sibling| sibling.tasks.first()) {
        let inputs = evaluation.inputs.iter().filter(|(_, input)| input.source.stage().is_some());
        let mut names =
            inputs.map(|(name, _)| name).filter(|it| !evaluation.evaluates.contains(*it));
        if let Some(name) = names.find(|name| input_root(first, name) != input_root(task, name)) {
            return Err(format!(
                "input `{name}` of {} differs from that of {}, so the seeds do not take the same \
                 test; make test data in a stage without `seeds`, and put a model's own files into \
                 its output",
                task.key, first.key
            ));
        }
    }
    Ok(())
}

/// Lists the results of `siblings`, and adds them to those of their `first` seed.
pub(super) fn with_siblings(
    store: &BlobStore,
    mut first: JobSide,
    siblings: &[SiblingTasks<'_>],
) -> Result<JobSide, String> {
    for SiblingTasks { seed, model, tasks } in siblings {
        first.siblings.push(JobSide {
            label: format!("{} (seed {seed})", first.label),
            model: model.clone(),
            // The stage is a copy of the first seed's.
            evaluation_key: first.evaluation_key.clone(),
            parts: rows::list(store, tasks)?,
            siblings: Vec::new(),
        });
    }
    Ok(first)
}
