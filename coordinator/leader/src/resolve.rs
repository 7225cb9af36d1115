//! Decides whether a waiting task can start, and resolves its conditions and inputs.

use std::collections::BTreeMap;

use runyard_pipeline::expr::Expr;
use runyard_pipeline::{FanOut, Input, ModelAt, ModelRef, Source, Stage, StageKind, StageRole};
use runyard_state::entity::{
    ModelVersion, RecordedTask, ResolvedInput, ResolvedSource, Run, StageProgress, Task, TaskState,
};
use runyard_state::{Resolution, StageModel, State};
use runyard_types::{Cause, Digest, ProjectName, StageName, TaskKey};

use crate::expressions::TaskEnv;
use crate::private_server::joint_variables;
use crate::sweep::outputs as sweep_outputs;
use crate::{git_requirements, preparation, stage_spec};

pub type ResolveFailure = (Cause, String);

/// Returns whether the task evaluates a baseline or belongs to a reproduction. No edit of the file can
/// repair the data of such a task, so the rules about a new run's data do not refuse it.
pub fn reruns_earlier_work(run: &Run, task: &Task) -> bool {
    task.variant.is_some() || run.policy.reproduces.is_some()
}

/// What the state alone determines about a waiting task.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it is returned and taken apart, never stored")]
pub enum TaskReadiness {
    /// The task needs no lookup: it is skipped, fails, awaits approval or begins on the leader.
    Resolved(Resolution),
    /// The task runs with these inputs, unless its result is cached.
    Runs(Vec<ResolvedInput>),
}

/// Decides what happens to a waiting task, based on the state alone.
///
/// # Errors
/// Returns the cause and reason if the task cannot start.
pub fn task_readiness(
    state: &State,
    run: &Run,
    stage: &Stage,
    task: &Task,
) -> Result<TaskReadiness, (Cause, String)> {
    if let Some(reason) = &run.cancelled {
        let reason = reason.clone();
        return Ok(TaskReadiness::Resolved(Resolution::Fail { cause: Cause::Cancelled, reason }));
    }

    if let Some(reason) = run.holdout_skip_reason(stage) {
        return Ok(TaskReadiness::Resolved(Resolution::Skip { reason }));
    }

    let env = TaskEnv { state, run, stage, task };
    // A variant (an evaluation repeated with a gate's reference model) belongs to its gate, and a
    // trial to its sweep. These have already checked the skip conditions.
    if task.variant.is_none()
        && task.trial().is_none()
        && let Some(reason) = skip_reason(run, stage, &env)?
    {
        return Ok(TaskReadiness::Resolved(Resolution::Skip { reason }));
    }
    if let (StageKind::Deploy(_), Some(reason)) = (&stage.kind, &run.policy.no_promote) {
        let reason = format!("deployment skipped: {reason}");
        return Ok(TaskReadiness::Resolved(Resolution::Skip { reason }));
    }
    if let Some(reason) = preparation::unprepared_reason(state, run, stage)? {
        return Ok(TaskReadiness::Resolved(Resolution::Skip { reason }));
    }
    crate::captured_inputs::check_fork_inputs(state, run, stage)?;
    if run.missing_approval(stage, task).is_some() {
        return Ok(TaskReadiness::Resolved(Resolution::RequestApproval));
    }

    if let Some(recorded) = run.policy.shell.as_ref().and_then(|shell| shell.recorded.clone()) {
        let RecordedTask { inputs, env } = recorded;
        let reason = "it hosts a shell".to_owned();
        let queued = Resolution::Queue { content_key: None, inputs, env, reason };
        return Ok(TaskReadiness::Resolved(queued));
    }

    let inputs = resolve_inputs(state, run, stage, task)?;
    // The state cannot resolve an image's tag or a git branch, fingerprint a sweep's mounts, or build a tree.
    let is_mount = |input: &ResolvedInput| matches!(input.source, ResolvedSource::Mount { .. });
    let is_sweep = task.sweep().is_some();
    let needs_lookup = stage
        .own_definitions()
        .any(|it| it.image.is_some() || git_requirements::needs_pinning(run, it))
        || is_sweep && inputs.iter().any(is_mount)
        || stage.inputs.values().any(|it| it.is_optional_model() || has_shard_outputs(run, it));
    if (is_sweep || stage_spec::runs_on_coordinator(stage)) && !needs_lookup {
        return Ok(TaskReadiness::Resolved(Resolution::Begin { inputs }));
    }
    Ok(TaskReadiness::Runs(inputs))
}

/// Returns whether `input` is the output of a stage with `for-each`.
pub fn has_shard_outputs(run: &Run, input: &Input) -> bool {
    input.source.stage().is_some_and(|producer| has_shards(run, producer))
}

fn has_shards(run: &Run, stage: &StageName) -> bool {
    run.pipeline.stage(stage.as_str()).is_some_and(|it| it.fan_out().is_shards())
}

/// Evaluates the environment variables of a task that will run.
///
/// # Errors
/// Returns the cause and reason if a variable cannot be evaluated.
pub fn task_variables(
    state: &State,
    run: &Run,
    stage: &Stage,
    task: &Task,
) -> Result<BTreeMap<String, String>, (Cause, String)> {
    let declared = joint_variables(&TaskEnv { state, run, stage, task });
    let mut variables = declared.map_err(|reason| (Cause::Error, reason))?;
    variables.extend(preparation::commit_variables(state, run, &stage.client()));
    variables.extend(run.released_stage(task).iter().flat_map(|it| it.commit_variables.clone()));
    Ok(variables)
}

/// Returns the reason for skipping the task, or `None` if it is not skipped.
fn skip_reason(
    run: &Run,
    stage: &Stage,
    env: &TaskEnv<'_>,
) -> Result<Option<String>, ResolveFailure> {
    let blocking_need = || {
        run.deciding_needs(stage)
            .filter_map(|need| Some((need, run.stages.get(need)?)))
            .find(|(_, progress)| !progress.is_success())
            .map(|(need, progress): (_, &StageProgress)| {
                format!("{need} {}", describe_outcome(progress))
            })
    };
    // A user who asks for a shell gets it, whatever the stage's condition says.
    let condition = stage.condition.as_ref().filter(|_| stage.role() != StageRole::Shell);
    let Some(source) = condition else { return Ok(blocking_need()) };

    let expr = Expr::parse(source).map_err(|error| {
        (Cause::Error, format!("failed to parse condition `{source}`: {}", error.message))
    })?;
    let is_true = expr.holds(env).map_err(|error| {
        (Cause::Error, format!("failed to evaluate condition `{source}`: {}", error.message))
    })?;
    if is_true {
        return Ok(None);
    }

    // A condition with a status function, such as `failure()`, replaces the check of `needs`.
    let need_reason = if expr.asks_status() { None } else { blocking_need() };
    Ok(Some(need_reason.unwrap_or_else(|| format!("condition `{source}` is false"))))
}

fn describe_outcome(progress: &StageProgress) -> &'static str {
    if progress.failed > 0 {
        "failed"
    } else if progress.error > 0 {
        "ended in an error"
    } else if progress.cancelled > 0 {
        "was cancelled"
    } else {
        "was skipped"
    }
}

fn resolve_inputs(
    state: &State,
    run: &Run,
    stage: &Stage,
    task: &Task,
) -> Result<Vec<ResolvedInput>, ResolveFailure> {
    let released_inputs = run.released_stage(task).map_or(&[][..], |released| &released.inputs);
    let mut resolved = released_inputs.to_vec();
    for (name, input) in &stage.inputs {
        if released_inputs.iter().any(|released| released.name == name.as_str()) {
            continue;
        }

        if task.shard.is_some() && stage.fan_out() == FanOut::Shards(name.as_str()) {
            let split = task.inputs.iter().find(|it| it.name == name.as_str()).ok_or_else(|| {
                let reason = format!(
                    "input `{name}` was made again, and may have other shards; start a new run, which \
                     takes the unchanged ones from the cache"
                );
                (Cause::Failure, reason)
            })?;
            resolved.push(ResolvedInput { warning: None, ..split.clone() });
            continue;
        }

        let replacement =
            task.variant.as_deref().filter(|(input_name, _)| input_name == name.as_str());
        if let Some((_, root)) = replacement {
            resolved.push(ResolvedInput {
                name: name.to_string(),
                declared_source: format!("the model {}", root.short()),
                source: ResolvedSource::Tree(*root),
                workspace_path: input.at.clone(),
                matrix_dir: None,
                warning: None,
                arch: None,
            });
            continue;
        }

        let source = match &input.source {
            Source::Output { stage: producer, output } => {
                resolved.extend(resolve_stage_output(
                    state,
                    run,
                    name.as_str(),
                    &input.at,
                    producer,
                    output,
                )?);
                continue;
            }
            Source::BestTrial { stage: sweep, output } => {
                let root = sweep_outputs::best_trial_output(state, run, sweep, output);
                ResolvedSource::Tree(root.map_err(|reason| (Cause::Failure, reason))?)
            }
            Source::TopTrials { stage: sweep, count, output } => {
                let target_path =
                    input.at.as_deref().map(|target_path| target_path.trim_end_matches('/'));
                let folder = target_path.map_or_else(|| format!("inputs/{name}"), str::to_owned);
                let parts =
                    sweep_outputs::top_trial_outputs(state, run, sweep, *count, output.as_ref());
                let parts = parts.map_err(|reason| (Cause::Failure, reason))?;
                resolved.extend(parts.into_iter().map(|(path, root)| ResolvedInput {
                    name: name.to_string(),
                    declared_source: input.source.to_string(),
                    source: ResolvedSource::Tree(root),
                    workspace_path: Some(format!("{folder}/{path}")),
                    matrix_dir: Some(folder.clone()),
                    warning: None,
                    arch: None,
                }));
                continue;
            }
            Source::File(path) => {
                let root = run.files.get(path).ok_or_else(|| {
                    (
                        Cause::Failure,
                        format!("file:{path} was not uploaded with the run; submit it again"),
                    )
                })?;
                ResolvedSource::Tree(*root)
            }
            Source::Mount { .. } if run.policy.is_fork() => {
                let reason = format!(
                    "input `{name}` is a mount, and a fork's run gets no mounts; push the commit to a \
                     branch of this repository to run it"
                );
                return Err((Cause::Failure, reason));
            }
            Source::Mount { path, digest: by_content } => ResolvedSource::Mount {
                path: path.clone(),
                digest: *by_content,
                fingerprint: None,
                listing: None,
            },
            // The controller stores an empty tree for it.
            Source::Model(_)
                if input.is_optional_model() && run.lacks_model(&stage.name, &input.source) =>
            {
                continue;
            }
            Source::Model(model) => {
                let pinned = run.pin_for(&stage.name, &input.source);
                match (pinned, input_of_sweep(state, task, name.as_str())) {
                    (Some(pinned), _) => ResolvedSource::Tree(pinned.root),
                    (None, Some(sweep_input)) => sweep_input.source.clone(),
                    (None, None) => {
                        ResolvedSource::Tree(match state.stage_model(run, stage, model) {
                            // Another run's gate may have moved the alias since.
                            Ok(StageModel { version, gate: Some(_) }) => version.root,
                            _ => match model_root_for(state, run, model) {
                                // The gate that would have created it has not passed.
                                Err(_)
                                    if input.is_optional_model()
                                        && model_version(state, &run.project, model).is_err() =>
                                {
                                    continue;
                                }
                                root => root?,
                            },
                        })
                    }
                }
            }
            Source::Dataset(_) | Source::Remote(_) => {
                preparation::prepared_source(state, run, stage, input).ok_or_else(|| {
                    (Cause::Error, format!("input `{name}` was not prepared; submit the run again"))
                })?
            }
        };

        resolved.push(ResolvedInput {
            name: name.to_string(),
            declared_source: input.source.to_string(),
            source,
            workspace_path: input.at.clone(),
            matrix_dir: None,
            warning: unused_connection_warning(run, name.as_str(), input),
            arch: None,
        });
    }
    Ok(resolved)
}

/// Returns a warning if the input has a `connection:`, but is a dataset version that is in no bucket.
/// It is no error, because another version of the dataset may be.
fn unused_connection_warning(
    run: &Run,
    name: &str,
    input: &runyard_pipeline::Input,
) -> Option<String> {
    let connection = input.connection.as_ref()?;
    let pin = run.pinned.get(&input.source.to_string())?;
    let is_in_bucket = pin.in_place.as_ref().is_some_and(|location| location.starts_with("s3://"));
    (!is_in_bucket).then(|| {
        format!(
            "input `{name}` does not use the connection {connection}, because its version is not in \
             place in a bucket"
        )
    })
}

/// Returns an input as the task's sweep resolved it when it began. Trials are comparable only if
/// they have the same inputs, even if an alias moves in the meantime.
fn input_of_sweep<'a>(state: &'a State, task: &Task, name: &str) -> Option<&'a ResolvedInput> {
    task.sweep_role.as_ref()?;
    let sweep = state.tasks.get(&TaskKey { index: None, ..task.key.clone() })?;
    sweep.inputs.iter().find(|input| input.name == name)
}

/// Resolves an input to another stage's output: that of its only task or, for a matrix, that of
/// each task in a subdirectory named after the task's label.
fn resolve_stage_output(
    state: &State,
    run: &Run,
    name: &str,
    target_path: &Option<String>,
    producer: &StageName,
    output: &runyard_types::Name,
) -> Result<Vec<ResolvedInput>, ResolveFailure> {
    let mut resolved = Vec::new();
    let is_sharded = has_shards(run, producer);
    for task in state.stage_tasks(&run.project, &run.name, producer) {
        if is_sharded && task.shard.is_none() && task.state == TaskState::Succeeded {
            continue;
        }
        let produced = task.result.outputs.get(output.as_str()).ok_or_else(|| {
            (Cause::Failure, format!("{} did not produce output `{output}`", task.key))
        })?;

        let folder = task.key.index.map(|_| {
            target_path.as_ref().map_or_else(
                || format!("inputs/{name}"),
                |path| path.trim_end_matches('/').to_owned(),
            )
        });
        let target_path = match &folder {
            None => target_path.clone(),
            Some(folder) => Some(format!("{folder}/{}", task.label)),
        };
        resolved.push(ResolvedInput {
            name: name.to_owned(),
            declared_source: format!("{producer}.{output}"),
            source: ResolvedSource::Tree(produced.root),
            workspace_path: target_path,
            matrix_dir: folder,
            warning: None,
            arch: None,
        });
    }
    Ok(resolved)
}

/// Returns the root digest of the version that `run` reads for `model`.
fn model_root_for(state: &State, run: &Run, model: &ModelRef) -> Result<Digest, ResolveFailure> {
    // This has a task's messages for a missing model, alias or version.
    model_version(state, &run.project, model)?;
    let version = state.model_in_view(&run.project, &state.alias_view(run), model);
    version.map(|version| version.root).map_err(|error| (Cause::Failure, error.to_string()))
}

/// Returns the root digest of a model at a version or alias.
pub fn model_root(
    state: &State,
    project: &ProjectName,
    model: &ModelRef,
) -> Result<Digest, ResolveFailure> {
    model_version(state, project, model).map(|version| version.root)
}

/// Resolves a model reference, by number or alias, to a version.
pub fn model_version<'a>(
    state: &'a State,
    project: &ProjectName,
    reference: &ModelRef,
) -> Result<&'a ModelVersion, ResolveFailure> {
    let failure = |reason: String| (Cause::Failure, reason);
    let model = state
        .model(project, &reference.name)
        .ok_or_else(|| failure(format!("model `{}` not found", reference.name)))?;

    let number = match &reference.at {
        ModelAt::Version(number) => *number,
        ModelAt::Alias(alias) => {
            let not_found = || {
                let remedy = reference.missing_alias_remedy();
                failure(format!("alias `{reference}` not found{remedy}"))
            };
            model.aliases.get(alias).ok_or_else(not_found)?.version
        }
    };
    model
        .version(number)
        .ok_or_else(|| failure(format!("version {number} of model `{}` not found", reference.name)))
}

#[cfg(test)]
mod tests {
    use runyard_test_state::StateFixture;

    use super::*;

    #[test]
    fn the_outputs_of_a_matrix_share_one_folder() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(
            "version: 3\nname: grid\nstages:\n  many: { run: 'true', matrix: { axes: { seed: [0, 1] } }, outputs: { rows: out } }\n  one: { run: 'true', outputs: { rows: out } }\n  pick: { run: 'true', inputs: { rows: many.rows } }\n",
        );
        for key in ["grid-1/many[0]", "grid-1/many[1]", "grid-1/one"] {
            env.work(key, "n1", "rows");
        }
        let project = ProjectName::default_project();
        let run = env.state.run(&project, &"grid-1".parse().expect("a run")).expect("it is there");
        let places = |at: Option<&str>, from: &str| {
            let (at, from) = (at.map(str::to_owned), from.parse().expect("a stage"));
            let output = "rows".parse().expect("a name");
            let all = resolve_stage_output(&env.state, run, "rows", &at, &from, &output)
                .expect("resolved");
            all.into_iter()
                .map(|input| {
                    (input.matrix_dir.unwrap_or_default(), input.workspace_path.unwrap_or_default())
                })
                .collect::<Vec<_>>()
        };
        let pair = |folder: &str, at: &str| (folder.to_owned(), at.to_owned());
        assert_eq!(
            places(None, "many"),
            [pair("inputs/rows", "inputs/rows/seed=0"), pair("inputs/rows", "inputs/rows/seed=1")]
        );
        assert_eq!(
            places(Some("data/"), "many"),
            [pair("data", "data/seed=0"), pair("data", "data/seed=1")]
        );
        assert_eq!(places(None, "one"), [pair("", "")], "a single one is where it always is");
    }

    #[test]
    fn latest_of_a_model_gets_a_remedy() {
        let mut env = StateFixture::new();
        env.model();
        let at = ModelAt::Alias("latest".parse().expect("a name"));
        let reference = ModelRef { name: "digits".parse().expect("a name"), at };
        let found = model_version(&env.state, &ProjectName::default_project(), &reference);
        assert!(found.is_err_and(|(_, reason)| reason.contains("only for datasets")));
    }
}
