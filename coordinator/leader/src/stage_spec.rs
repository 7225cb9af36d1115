//! Derives a stage's parameters, command and Python environment from its run.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::{
    FanOut, Pipeline, PythonSource, ReferenceSlot, SecretName, Source, Stage, StageKind, StageRole,
    command_line, param_variable,
};
use runyard_proto::agent::{RungRule, WorkerSpec};
use runyard_state::entity::{
    Attempt, PythonEnvironment, ResolvedInput, ResolvedSource, Run, Task, WorkerInput,
};
use runyard_types::{Digest, Name, StageName};

use crate::preparation::{credential_names, hub_snapshot};
use crate::stored_pipelines;

/// Returns the parameters that a stage receives and that are part of its cache key.
///
/// A parameter that some stages reference (in their command, variables, arguments, condition,
/// input versions or resources) goes only to those stages and to stages whose code reads it, so that changing it does not
/// invalidate the other stages' cached results. A parameter that no stage references could be read
/// by any script, and goes to all stages. A run that reproduces a version has no such parameters:
/// it lists every stage that receives one.
pub(crate) fn visible_params(run: &Run, stage: &Stage) -> BTreeMap<Name, String> {
    run.params
        .iter()
        .filter_map(|(name, value)| Some((Name::new(name).ok()?, value.clone())))
        .filter(|(name, _)| {
            gets_param(stage, name)
                || is_test_param(stage, name)
                || run.param_readers.get(name).is_some_and(|readers| readers.contains(&stage.name))
                || run.policy.reproduces.is_none()
                    && !run.pipeline.definitions().any(|any_stage| mentions_param(any_stage, name))
        })
        .collect()
}

fn is_test_param(stage: &Stage, name: &Name) -> bool {
    stage.test.as_ref().is_some_and(|test| test.params.contains(name))
}

/// Drops the parameters that only stages outside `selected` use. Otherwise they would count as
/// unreferenced, be passed to every remaining stage, and change its cache key.
pub fn retain_params_of(
    selected: &Pipeline,
    full: &Pipeline,
    readers: &BTreeMap<Name, BTreeSet<StageName>>,
    params: &mut BTreeMap<String, String>,
) {
    params.retain(|name, _| {
        let Ok(name) = Name::new(name) else { return true };
        let reads = |stage: &Stage| {
            is_test_param(stage, &name)
                || readers.get(&name).is_some_and(|stages| stages.contains(&stage.name))
        };
        full.stages.iter().all(|stage| !mentions_param(stage, &name))
            || selected.definitions().any(|stage| mentions_param(stage, &name) || reads(stage))
    });
}

/// Returns the parameters of a task: those of its stage, overridden by a trial's values.
pub(crate) fn task_params(run: &Run, stage: &Stage, task: &Task) -> BTreeMap<Name, String> {
    if let Some(released) = run.released_stage(task) {
        return released.params.clone();
    }
    let mut params = visible_params(run, stage);
    params.extend(task.search_point());
    params
}

/// Returns a task's matrix axes and their values. A trial has none: its values are parameters.
pub(crate) fn matrix_values(task: &Task) -> impl Iterator<Item = (&str, &str)> {
    task.trial().is_none().then(|| task.param_values.iter()).into_iter().flatten()
}

/// Returns the variables with a trial's number and seed, or with the seed of a stage that has
/// `seeds:`. Empty for any other task.
pub(crate) fn seed_variables(run: &Run, stage: &Stage, task: &Task) -> Vec<(String, String)> {
    if let Some(seed) = stage.seed {
        return vec![("RUNYARD_SEED".to_owned(), seed.to_string())];
    }

    let Some((trial, number)) = task.trial().zip(task.key.index) else { return Vec::new() };
    let reproduced = run.policy.reproduces.as_ref().zip(task.stage.as_ref());
    let original =
        reproduced.and_then(|(reproduction, stage)| reproduction.original_trial(stage, number));
    let (number, seed) =
        original.map_or((number, trial.seed), |original| (original.number, original.seed));
    let variables = [("RUNYARD_TRIAL", number), ("RUNYARD_TRIAL_SEED", seed)];
    variables.map(|(name, value)| (name.to_owned(), value.to_string())).into()
}

/// Returns what a worker must report for its trial to be stopped at a step, or `None` if it never is.
/// A *rung* is a step at which trials are compared.
pub(crate) fn rung_rule(stage: &Stage, task: &Task, attempt: &Attempt) -> Option<RungRule> {
    // A trial that reruns the best one to confirm its score always runs to the end.
    if task.trial()?.confirms.is_some() {
        return None;
    }

    let tune = stage.tune.as_ref().filter(|tune| !tune.counts_reports())?;
    let steps = runyard_tuning::rungs(tune.early_stop.as_ref()?);
    let is_resumed =
        attempt.checkpoints.as_ref().is_some_and(|progress| progress.resumed_from.is_some());
    Some(RungRule { metric: tune.metric.name.clone(), steps, is_resumed })
}

/// Selects where a stage's worker gets metrics from, in addition to `$RUNYARD_METRICS`.
pub(crate) fn set_metric_sources(run: &Run, stage: &Stage, task: &Task, spec: &mut WorkerSpec) {
    const URI: &str = "MLFLOW_TRACKING_URI";
    spec.merges_metrics = spec.preparation.is_empty();
    let has_own_server = spec.env.contains_key(URI) || spec.secrets.iter().any(|name| name == URI);
    spec.serves_mlflow = spec.merges_metrics
        && !has_own_server
        && !keeps_local_mlflow_store(stage)
        && !stored_pipelines::lacks_mlflow_address(
            stored_pipelines::command_version(run, task),
            stage,
        );
}

/// Returns whether an output is one of MLflow's default stores, or a part of it. MLflow writes those only
/// if it has no address. An output with `logged-model` needs the address, and so takes precedence.
fn keeps_local_mlflow_store(stage: &Stage) -> bool {
    let is_store = |part: &str| matches!(part, "mlruns" | "mlflow.db");
    stage.outputs.values().all(|output| output.logged_model.is_none())
        && stage.outputs.values().any(|output| output.path.split('/').any(is_store))
}

/// Returns whether the stage's definition in the pipeline file references the parameter.
pub fn mentions_param(stage: &Stage, name: &Name) -> bool {
    stage.chosen_by.contains(name) || reads_param(stage, name)
}

/// Returns whether the stage's definition gives its tasks the parameter. One that only chooses the inputs
/// of a stage with `for-each` must not be in the cache key of each shard.
pub fn gets_param(stage: &Stage, name: &Name) -> bool {
    reads_param(stage, name) || stage.chosen_by.contains(name) && !stage.fan_out().is_shards()
}

/// Returns whether the stage's command, condition, variables or inline server get the parameter.
fn reads_param(stage: &Stage, name: &Name) -> bool {
    if stage.args.is_some() {
        return true;
    }

    let variable = param_variable(name);
    let field = format!("params.{name}");
    stage
        .own_definitions()
        .flat_map(|it| it.command().into_iter().chain(it.env.values().map(String::as_str)))
        .chain(stage.condition.as_deref())
        .any(|text| contains_word(text, &variable) || text.contains(&field))
}

/// Returns whether `text` contains `word` as a whole word.
pub fn contains_word(text: &str, word: &str) -> bool {
    let is_word_char = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric() || c == '_');
    text.match_indices(word).any(|(start, _)| {
        !is_word_char(text[..start].chars().next_back())
            && !is_word_char(text[start + word.len()..].chars().next())
    })
}

/// Returns the stage's command, with the parameters appended if the stage sets `args`.
pub(crate) fn command(run: &Run, stage: &Stage, task: &Task) -> String {
    match run.released_stage(task) {
        Some(released) => released.command.clone(),
        None => command_line(&run.pipeline, stage, &task_params(run, stage, task)),
    }
}

/// Returns the specification from which the agent builds the stage's Python environment. Its paths
/// refer to the code snapshot.
pub(crate) fn python_environment(stage: &Stage) -> Option<PythonEnvironment> {
    let python = stage.python.as_ref()?;
    let mut environment = PythonEnvironment {
        version: python.version.clone().unwrap_or_default(),
        index: python.index.clone().unwrap_or_default(),
        no_build_isolation: python.no_build_isolation.clone(),
        ..PythonEnvironment::default()
    };

    match &python.source {
        PythonSource::Requirements(path) | PythonSource::Lock(path) | PythonSource::Conda(path) => {
            environment.requirements_path.clone_from(path)
        }
        PythonSource::Project(path) if path.ends_with(".toml") => {
            environment.requirements_path.clone_from(path)
        }
        PythonSource::Project(path) => {
            environment.requirements_path =
                format!("{}/pyproject.toml", path.trim_end_matches('/'));
        }
        PythonSource::Venv(path) => environment.venv.clone_from(path),
    }
    Some(environment)
}

/// Like [`python_environment`], with the commits that the task resolved for its git requirements.
pub(crate) fn pinned_python_environment(stage: &Stage, task: &Task) -> Option<PythonEnvironment> {
    let git_commits = task.git_commits().map(|(key, commit)| (key.clone(), commit.clone()));
    Some(PythonEnvironment { git_commits: git_commits.collect(), ..python_environment(stage)? })
}

/// Returns the secrets that a task of `stage` receives. A preparation stage, which is added to
/// fetch or check an input, gets the credentials for that input.
pub(crate) fn secret_names(stage: &Stage, task: &Task) -> BTreeSet<SecretName> {
    if stage.role() == StageRole::BuiltIn { credential_names(task) } else { stage.secrets.clone() }
}

/// Returns a resolved input with the stage's settings for it. `variables` are the task's.
pub(crate) fn describe_input(
    stage: &Stage,
    variables: &BTreeMap<String, String>,
    input: &ResolvedInput,
) -> WorkerInput {
    let chosen = chosen_input(stage, &input.name);
    WorkerInput {
        resolved: input.clone(),
        include: include_patterns(stage, &input.name).to_vec(),
        hub: hub_snapshot(stage, variables, &input.name),
        chosen_patterns: chosen.map(|it| it.chosen_patterns.clone()).unwrap_or_default(),
        may_be_empty: chosen.is_some_and(|it| it.optional)
            || is_optional_model(stage, &input.name)
            || may_select_nothing(stage, &input.name),
    }
}

/// Returns whether the stage's `input` is empty while its model does not exist.
pub fn is_optional_model(stage: &Stage, input: &str) -> bool {
    stage.inputs.get(input).is_some_and(runyard_pipeline::Input::is_optional_model)
}

/// Returns whether the input's `include:` is optional. That of an optional model is not, once the
/// model exists.
pub fn may_select_nothing(stage: &Stage, input: &str) -> bool {
    let declared = stage.inputs.get(input);
    declared.is_some_and(|it| it.optional && !it.include.is_empty() && !it.is_optional_model())
}

/// Returns the root of the task's shard, if `input` is the one that `for-each` splits. A shard has only
/// the files that `include` selects.
pub(crate) fn shard_of(stage: &Stage, task: &Task, input: &str) -> Option<Digest> {
    task.shard.as_deref().copied().filter(|_| stage.fan_out() == FanOut::Shards(input))
}

/// Like [`describe_input`], for an input of `task`, which may get only a shard of it.
pub(crate) fn describe_task_input(
    stage: &Stage,
    task: &Task,
    input: &ResolvedInput,
) -> WorkerInput {
    let mut described = describe_input(stage, &task.env, input);
    if let Some(root) = shard_of(stage, task, &input.name) {
        described.resolved.source = ResolvedSource::Tree(root);
        (described.include, described.chosen_patterns) = Default::default();
    }
    described
}

/// Returns the definition of an input if parameters choose the files of its tree or mount.
pub fn chosen_input<'a>(stage: &'a Stage, input: &str) -> Option<&'a runyard_pipeline::Input> {
    let declared = match &stage.preparation {
        Some(built_in) if input == runyard_pipeline::Preparation::FILES => Some(&built_in.input),
        _ => stage.inputs.get(input),
    };
    // The tree of a streamed input only lists its files, which were checked when they were pinned.
    declared.filter(|it| !it.chosen_patterns.is_empty() && !it.streamed)
}

/// Returns the patterns that select the files of an input's tree. Empty if it is taken whole.
pub fn include_patterns<'a>(stage: &'a Stage, input: &str) -> &'a [String] {
    let declared = match &stage.preparation {
        Some(preparation) if input == runyard_pipeline::Preparation::FILES => {
            Some(&preparation.input)
        }
        // The earlier run that fetched a reference may have selected more files.
        Some(preparation) if ReferenceSlot::is_files_input(input) => {
            return &preparation.input.include;
        }
        _ => stage.inputs.get(input),
    };
    // The tree of a remote input has only the selected files, and that of a streamed one lists them.
    declared
        .filter(|input| !input.streamed && !matches!(input.source, Source::Remote(_)))
        .map_or(&[], |input| &input.include)
}

/// Returns whether the leader runs the stage itself, as it does gates and deploy stages.
pub fn runs_on_coordinator(stage: &Stage) -> bool {
    matches!(stage.kind, StageKind::Gate(_) | StageKind::Deploy(_))
}

#[cfg(test)]
mod tests {
    use super::contains_word;

    #[test]
    fn variable_reference_matches_whole_words_only() {
        assert!(contains_word("train --lr $RUNYARD_PARAM_LR", "RUNYARD_PARAM_LR"));
        assert!(contains_word("${RUNYARD_PARAM_LR}", "RUNYARD_PARAM_LR"));
        assert!(!contains_word("$RUNYARD_PARAM_LR_MAX", "RUNYARD_PARAM_LR"));
    }
}
