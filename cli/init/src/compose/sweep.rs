//! Generates a pipeline whose only stage is a W&B sweep.

use std::collections::BTreeSet;

use runyard_pipeline::{Args, WandbSweep};

use super::{GPU_GAP, GeneratedPipeline, PipelineHeader, yaml};
use crate::job::Job;
use crate::repository::Repository;

/// A command longer than this many bytes gets one line for each argument.
const ONE_LINE_BYTES_MAX: usize = 100;

/// What a sweep file does not say about its program.
const PROGRAM_GAPS: [&str; 4] = [
    "Runyard reads what `wandb.log` writes to W&B's local files: unless the nodes can log in to W&B, \
     add `env: { WANDB_MODE: offline }`",
    "no W&B agent fills in `wandb.config`: the program must take its values from its arguments \
     or from `$RUNYARD_PARAM_NAME`",
    "a trial gets no data that git ignores: declare it under `inputs:`",
    "a trial's files are discarded: declare its model under `outputs:` to use `search.best.model`",
];

pub(crate) fn compose(
    sweep: &WandbSweep,
    repository: &Repository,
    name: &str,
) -> GeneratedPipeline {
    let mut job = Job { todos: sweep.gaps.clone(), notes: sweep.notes.clone(), ..Job::default() };
    if sweep.run.is_empty() {
        job.blockers.push("the sweep has no `program` or `command`: put your command in `run:`, and add `args: flags`".into());
    }
    if let Some(program) = &sweep.program
        && !repository.files.has(program.trim_start_matches("./"))
    {
        job.blockers.push(format!(
            "{program} is not in the code snapshot of this directory: check its path"
        ));
    }
    job.todos.extend(PROGRAM_GAPS.map(str::to_owned));
    if repository.environment.uses_gpu {
        job.todos.push(GPU_GAP.into());
    }

    let mut lines = command_lines(sweep);
    lines.push("# outputs: { model: { path: out, type: model } }".into());
    lines.push("tune:".into());
    lines.extend(sweep.tune.iter().map(|line| format!("  {line}")));

    let header = PipelineHeader {
        repository,
        name,
        uploads: &BTreeSet::new(),
        params: "",
        secrets: &[],
        needs_python: true,
        has_triggers: false,
    };
    header.with_stage("search", &job, &lines)
}

/// Formats `run:` and `args:`.
fn command_lines(sweep: &WandbSweep) -> Vec<String> {
    let command = sweep.run.join(" ");
    let mut lines = Vec::new();
    if sweep.run.is_empty() {
        lines.push("run: echo \"put your command in runyard.yaml\" >&2 && exit 1".into());
    } else if command.len() <= ONE_LINE_BYTES_MAX
        || command.contains(|c: char| !c.is_ascii() || c.is_control())
    {
        lines.push(format!("run: {}", yaml::command(&command)));
    } else {
        lines.push("run: >-".into());
        lines.extend(sweep.run.iter().map(|piece| format!("  {piece}")));
    }

    match sweep.args {
        Some(Args::Flags) => lines.push("args: flags".into()),
        Some(Args::Hydra) => lines.push("args: hydra".into()),
        None => {}
    }
    lines
}
