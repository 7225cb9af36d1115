//! Turns a stage, or a task that has ended, into the host of `runyard shell`.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_pipeline::expr::{Reference, Template};
use runyard_pipeline::{
    FanOut, Matrix, Pipeline, ShellHost, Stage, StageKind, StageRole, expand_matrix,
    remove_overlap_checks, retain_stages, variable_suffix,
};
use runyard_proto::agent as wire;
use runyard_state::State;
use runyard_state::entity::{
    Attempt, KeptFiles, KeptKind, RecordedTask, ResumePoint, Resumption, RetainedData, Run,
    RunPolicy, ShellOverlay, ShellSetup, Task,
};
use runyard_types::{DurationMs, Launch, StageName};
use tonic::Status;

use crate::resolve::task_variables;
use crate::resume::{EarlierRun, HasTree};
use crate::{forks, stage_spec};

/// Holds the command that the stage would have run.
const COMMAND_VARIABLE: &str = "RUNYARD_STAGE_COMMAND";

/// Returns the policy of a run that hosts a shell.
pub fn shell_policy(setup: ShellSetup) -> RunPolicy {
    RunPolicy {
        no_promote: Some("the run hosts a shell".to_owned()),
        shell: Some(Arc::new(setup)),
        ..RunPolicy::default()
    }
}

/// Reduces `pipeline` to the stage `name`, which hosts a shell that runs `script`, and the stages whose
/// results it uses. Returns warnings.
///
/// # Errors
/// Returns a message if there is no such stage, or if it runs no command on a node.
pub fn host_in_stage(
    pipeline: &mut Pipeline,
    name: &str,
    host: ShellHost,
    script: &str,
) -> Result<Vec<String>, String> {
    let can_host = |stage: &Stage| !stage_spec::runs_on_coordinator(stage);
    let Some(stage) = pipeline.stage(name).filter(|stage| can_host(stage)) else {
        let hosts = pipeline.stages.iter().filter(|stage| can_host(stage));
        let names: Vec<&str> = hosts.map(|stage| stage.name.as_str()).collect();
        return Err(format!(
            "the pipeline has no stage `{}` that runs a command; choose one of {}",
            name.escape_debug(),
            names.join(", ")
        ));
    };

    let mut needed = BTreeSet::from([stage.name.clone()]);
    needed.extend(pipeline.lenders(&needed));
    keep_only(pipeline, &needed);

    let mut warnings = Vec::new();
    for stage in pipeline.stages.iter_mut().filter(|stage| stage.name.as_str() == name) {
        warnings.extend(keep_one_task(stage));
        warnings.extend(missing_server_warning(stage));
        make_host(stage, host, script);
    }
    Ok(warnings)
}

/// A shell must neither replace nor hold up the runs of its pipeline, nor announce its end.
fn keep_only(pipeline: &mut Pipeline, stages: &BTreeSet<StageName>) {
    remove_overlap_checks(pipeline);
    retain_stages(pipeline, stages);
    pipeline.concurrency = None;
    pipeline.notify.clear();
}

/// Reduces the stage to one task. Returns a warning about the values that the shell gets.
fn keep_one_task(stage: &mut Stage) -> Option<String> {
    let original = stage.clone();
    let name = &original.name;
    match original.fan_out() {
        FanOut::Single => None,
        FanOut::Matrix(matrix) => {
            let first = expand_matrix(stage).ok()?.into_iter().next()?;
            let axes = first.values.into_iter().map(|(axis, value)| (axis, vec![value])).collect();
            stage.matrix = Some(Matrix { axes, exclude: Vec::new(), ..matrix.clone() });
            Some(format!("stage {name} has a matrix; the shell gets the values {}", first.label))
        }
        FanOut::Shards(input) => {
            stage.matrix = None;
            drop_variables(stage, |reference| matches!(reference, Reference::Matrix(_)));
            Some(format!(
                "stage {name} has `for-each`, and the shell gets all of `{input}`; for one shard, name a task of a run"
            ))
        }
        FanOut::Sweep(tune) => {
            stage.tune = None;
            drop_variables(
                stage,
                |it| matches!(it, Reference::Param(param) if tune.parameter(param).is_some()),
            );
            Some(format!(
                "stage {name} is a sweep, and the shell gets no sampled values; for those of a trial, use \
                 `runyard shell RUN/{name}[N]`"
            ))
        }
    }
}

fn missing_server_warning(stage: &Stage) -> Option<String> {
    stage.server.as_ref()?;
    Some(format!(
        "the shell has no server, so `$RUNYARD_SERVER_URL` is not set; to use that of stage {}, enter its \
         task while it runs",
        stage.name
    ))
}

/// Removes the variables with a reference that `lacks_value` in a shell.
fn drop_variables(stage: &mut Stage, lacks_value: impl Fn(&Reference) -> bool) {
    stage.env.retain(|_, text| {
        let template = Template::parse(text);
        !template.is_ok_and(|it| it.references().any(|(reference, _)| lacks_value(reference)))
    });
}

/// Makes `stage` run once, as one plain worker without a server.
fn make_host(stage: &mut Stage, host: ShellHost, script: &str) {
    *stage = stage.client().into_owned();
    // A timeout is meant for the stage's command, unless that is the shell itself.
    if stage.run.as_deref() != Some(script) {
        stage.timeout = None;
    }
    stage.shell_host = Some(host);
    stage.kind = StageKind::Task;
    stage.nodes = 1;
    stage.launch = Launch::None;
    stage.cache = false;
    stage.retry.max = 0;
    stage.hang = None;
    stage.idle = None;
    stage.lease = None;
    stage.evaluates.clear();
    stage.outputs.retain(|_, output| output.logged_model.is_none());
    stage.outputs.values_mut().for_each(|output| output.register = None);
}

/// Gives the stage that hosts a shell a timeout, unless `timeout_ms` is 0. A node with a time limit
/// accepts no shell without one.
pub fn limit_time(pipeline: &mut Pipeline, timeout_ms: u64) {
    let hosts = pipeline.stages.iter_mut().filter(|stage| stage.role() == StageRole::Shell);
    for stage in hosts.filter(|_| timeout_ms > 0) {
        stage.timeout = Some(DurationMs(timeout_ms));
    }
}

/// Returns the one-stage run of a shell with the set-up and the files of the ended `task`, and warnings.
///
/// # Errors
/// Fails with a remedy if the task has not run a command, or has not ended.
pub fn run_for_task(
    state: &State,
    run: &Run,
    task: &Task,
    (host, script): (ShellHost, &str),
    has_tree: HasTree<'_>,
) -> Result<(Run, Vec<String>), Status> {
    let stage = stage_of_ended_task(run, task).map_err(Status::failed_precondition)?;
    let mut recorded = recorded_task(state, run, stage, task)?;
    recorded.inputs.retain(|input| !stage.is_server_input(&input.name));
    recorded.env.retain(|name, _| !name.starts_with(runyard_pipeline::EvaluationServer::PREFIX));
    let mut warnings: Vec<String> = missing_server_warning(stage).into_iter().collect();

    let mut source = EarlierRun { state, run, has_tree, warnings: Vec::new() };
    let point = match source.points_of(task, &mut None) {
        Ok(mut points) => points.pop(),
        Err(error) if error.code() == tonic::Code::FailedPrecondition => {
            warnings.push(format!("the checkpoints of {} are no longer stored", task.key));
            None
        }
        Err(error) => return Err(error),
    };
    warnings.extend(source.warnings.into_iter().map(|(_, warning)| warning));
    let point = point.map(|point| ResumePoint { values: Default::default(), trial: None, ..point });
    recorded.inputs.extend(point.iter().flat_map(ResumePoint::inputs));

    // Expired files may still be stored, but `artifacts get` refuses them too.
    let has_expired = |data| state.is_past_retention(run, data);
    let is_partial_expired = task.result.outputs.is_empty() && has_expired(RetainedData::Partial);
    let outputs = output_overlays(stage, task).into_iter().map(|it| (it, is_partial_expired));
    let changes = shell_files(run, task).into_iter();
    let changes = changes.map(|it| (it, has_expired(RetainedData::Outputs)));

    let mut overlays = Vec::new();
    for (overlay, is_expired) in outputs.chain(changes) {
        if !is_expired && has_tree(overlay.root)? {
            overlays.push(overlay);
        } else {
            let place = if overlay.path.is_empty() { "." } else { &overlay.path };
            let fate = if is_expired { "has expired" } else { "is no longer stored" };
            warnings.push(format!("what {} left at {place} {fate}", task.key));
        }
    }

    let is_fork = run.policy.is_fork();
    let mut pipeline = Pipeline::clone(&run.pipeline);
    // A baseline may have run with the definition of its own release.
    pipeline
        .stages
        .iter_mut()
        .filter(|own| own.name == stage.name)
        .for_each(|own| own.clone_from(stage));
    keep_only(&mut pipeline, &BTreeSet::from([stage.name.clone()]));
    for stage in &mut pipeline.stages {
        make_host(stage, host, script);
        // The recorded input is the task's shard, whose files have been chosen.
        let sharded = stage.matrix.as_ref().and_then(|matrix| matrix.for_each.as_ref());
        if let Some(input) = sharded.and_then(|name| stage.inputs.get_mut(name)) {
            (input.include, input.chosen_patterns) = Default::default();
        }
        (stage.matrix, stage.tune, stage.condition) = (None, None, None);
        stage.secrets.retain(|_| !is_fork);
    }

    let mut policy = shell_policy(ShellSetup {
        script: script.to_owned(),
        origin: Some(task.key.clone()),
        recorded: Some(recorded),
        overlays,
        fork_cache_scope: is_fork.then(|| forks::cache_scope(run)),
    });
    policy.resumes = point.map(|point| {
        let points = [(stage.name.clone(), vec![point])].into();
        Arc::new(Resumption { run: run.name.clone(), points })
    });

    let mut shell_run = Run { pipeline: Arc::new(pipeline), policy, ..run.clone() };
    let params = stage_spec::task_params(run, stage, task).into_iter();
    shell_run.params = params.map(|(name, value)| (name.to_string(), value)).collect();
    // The recorded inputs have what the stage read of these.
    shell_run.files.clear();
    shell_run.released_stages.clear();
    shell_run.code_root = run.code_root_of(task);
    let is_read =
        |source: &String| stage.inputs.values().any(|it| it.source.to_string() == *source);
    shell_run.pinned.retain(|source, _| is_read(source));
    Ok((shell_run, warnings))
}

fn stage_of_ended_task<'a>(run: &'a Run, task: &Task) -> Result<&'a Stage, String> {
    let key = &task.key;
    let stage = run.definition_of(task);
    let stage = stage.filter(|it| {
        !matches!(it.role(), StageRole::BuiltIn | StageRole::Gate | StageRole::Deploy)
    });
    let stage = stage.ok_or_else(|| format!("{key} runs no command, so it has no shell"))?;

    if !task.state.is_final() {
        Err(format!("{key} has not ended; once it runs, `runyard shell {key}` enters it"))
    } else if let Some((_, original)) = run.reuse_of(key) {
        Err(format!("{key} was reused; `runyard shell {original}` opens the task that ran"))
    } else if task.attempts.is_empty() && !task.cached {
        Err(format!(
            "{key} never started; `runyard shell --stage {}` opens a shell for that stage of the \
             local file",
            stage.name
        ))
    } else {
        Ok(stage)
    }
}

/// Returns the inputs of `task` and all the variables that depend on its run.
fn recorded_task(
    state: &State,
    run: &Run,
    stage: &Stage,
    task: &Task,
) -> Result<RecordedTask, Status> {
    // A task that was restored from the cache never had its variables evaluated.
    let mut env = if task.cached {
        let variables = task_variables(state, run, stage, task);
        variables.map_err(|(_, reason)| Status::failed_precondition(reason))?
    } else {
        (*task.env).clone()
    };
    env.extend(stage_spec::seed_variables(run, stage, task));
    for (axis, value) in stage_spec::matrix_values(task) {
        env.insert(format!("RUNYARD_MATRIX_{}", variable_suffix(axis)), value.to_owned());
    }
    env.entry(COMMAND_VARIABLE.to_owned()).or_insert_with(|| stage_spec::command(run, stage, task));

    let inputs = task.inputs.iter().filter(|input| input.name != ResumePoint::INPUT_NAME);
    let inputs = inputs.map(|input| stage_spec::describe_task_input(stage, task, input).resolved);
    Ok(RecordedTask { inputs: inputs.collect(), env })
}

/// Returns what an attempt's workers kept of one kind, with that of the first worker last.
fn kept_by(attempt: &Attempt, kind: KeptKind) -> impl Iterator<Item = &KeptFiles> {
    let kept = attempt.workers.iter().rev().flat_map(|worker| &worker.kept);
    kept.filter(move |kept| kept.kind == kind && kept.tree.is_some())
}

/// Returns a task's outputs, or else the partial ones of the last attempt that left any.
fn output_overlays(stage: &Stage, task: &Task) -> Vec<ShellOverlay> {
    let outputs = task.result.outputs.iter();
    let mut trees: Vec<_> = outputs.map(|(name, tree)| (name, tree, false)).collect();
    for attempt in task.attempts.iter().rev() {
        if trees.is_empty() {
            let partial = kept_by(attempt, KeptKind::Partial)
                .filter(|kept| kept.name != runyard_proto::unkept_notice::UNDECLARED_FILES);
            trees.extend(
                partial
                    .filter_map(|kept| Some((&kept.name, kept.tree.as_ref()?, kept.is_directory))),
            );
        }
    }

    let overlays = trees.into_iter().filter_map(|(name, tree, is_directory)| {
        let output = stage.outputs.get(name.as_str()).filter(|it| it.logged_model.is_none())?;
        Some(ShellOverlay { root: tree.root, path: output.path.clone(), is_directory })
    });
    overlays.collect()
}

/// Returns the files that a shell has on top of its code: those that it was started with, and the
/// changes of its attempts. Empty for any other task.
pub fn shell_files(run: &Run, task: &Task) -> Vec<ShellOverlay> {
    let stage = run.definition_of(task);
    let is_host = stage.is_some_and(|stage| stage.role() == StageRole::Shell);
    let Some(setup) = run.policy.shell.as_ref().filter(|_| is_host) else { return Vec::new() };

    // An attempt's changes include those that it was started with, unless it deleted them. But it
    // started without those of an attempt whose node was lost, which has no exit status.
    let has_changes = |attempt: &&Attempt| kept_by(attempt, KeptKind::Changes).next().is_some();
    let newest = task.attempts.iter().rfind(has_changes).map(|attempt| attempt.number);
    let attempts = task.attempts.iter().filter(|it| Some(it.number) == newest || it.exit.is_none());
    let trees = attempts.flat_map(|attempt| kept_by(attempt, KeptKind::Changes));
    let trees = trees.filter_map(|kept| kept.tree.as_ref()).filter(|tree| tree.files > 0);
    let changes = trees.map(|tree| ShellOverlay {
        root: tree.root,
        path: String::new(),
        is_directory: false,
    });

    let initial = setup.overlays.iter().filter(|it| newest.is_none() || !it.path.is_empty());
    initial.cloned().chain(changes).collect()
}

/// Returns whether the task hosts a shell, and its next attempt must wait for the changed files of
/// an earlier one.
pub fn awaits_changes(state: &State, task: &Task) -> bool {
    let run = || state.run(&task.key.project, task.key.run()?);
    task.attempts.iter().any(|attempt| state.is_uploading_kept(&task.key, attempt))
        && run()
            .and_then(|run| run.stage_of(&task.key))
            .is_some_and(|it| it.role() == StageRole::Shell)
}

/// Makes the worker of a shell's stage run the shell's script, and store nothing but its changes.
pub(crate) fn configure_worker(run: &Run, stage: &Stage, task: &Task, spec: &mut wire::WorkerSpec) {
    let Some((host, setup)) = stage.shell_host.zip(run.policy.shell.as_ref()) else { return };
    let command = std::mem::replace(&mut spec.command, setup.script.clone());
    if command != setup.script {
        spec.env.entry(COMMAND_VARIABLE.to_owned()).or_insert(command);
    }
    "sh".clone_into(&mut spec.shell);

    spec.shell_host = Some(wire::ShellHost { changes_bytes_max: host.changes_bytes_max });
    let overlays = shell_files(run, task).into_iter();
    let to_wire = |ShellOverlay { root, path, is_directory }: ShellOverlay| wire::Overlay {
        root: root.to_string(),
        path,
        is_directory,
    };
    spec.overlays = overlays.map(to_wire).collect();
    spec.outputs.clear();
    spec.results.clear();
    spec.collect_results = false;
    // A shell has no result that a changed object could spoil, and may be opened to look at one.
    spec.inputs.iter_mut().for_each(|input| input.lists_bucket_objects = false);
    if let Some(checkpoints) = &mut spec.checkpoints {
        checkpoints.keep = 0;
        checkpoints.own_shards.clear();
    }
}
