//! Lists a project's pipelines with their triggers and their newest runs.

use std::collections::{BTreeMap, BTreeSet};

use runyard_ci::repositories::monitor::RepositoryStatus;
use runyard_history::run_summary::with_labels;
use runyard_pipeline::next_firing_after;
use runyard_proto::v1::{self, ListPipelinesResponse, PipelineSummary};
use runyard_replication::StateView;
use runyard_state::State;
use runyard_state::entity::{Repository, TriggerOwner};
use runyard_support::wall_ms;
use runyard_types::{PipelineName, ProjectName, RunName};

use super::trigger_text::describe_triggers;
use crate::api::runs::{failed_days, listed_run};
use crate::api::{datasets, repositories};
use crate::context::ServerContext;

/// Number of runs that are listed for each pipeline.
const RECENT_RUNS: usize = 5;
/// Number of a pipeline's newest runs among which those are looked for. The others may be ad hoc commands.
const SEARCHED_RUNS: usize = 200;
/// Maximum number of listed pipelines.
const PIPELINES_MAX: usize = 500;

/// The numbers of each pipeline's runs. Of the archived ones, only the newest are included.
type RunNumbers<'a> = BTreeMap<&'a PipelineName, BTreeSet<u64>>;

/// Lists the connected files first, then the submitted data triggers, then the other pipelines. Blocks.
pub(super) fn list(
    ctx: &ServerContext,
    view: &StateView,
    project: &ProjectName,
) -> ListPipelinesResponse {
    let state = &*view.state;
    let mut response = ListPipelinesResponse { index: view.index, ..Default::default() };
    for (key, repository) in state.ci.repositories.iter().filter(|((owner, _), _)| owner == project)
    {
        let status = ctx.repositories.status(key);
        let files = repository.settings.files.iter();
        response.items.extend(files.map(|file| connected_pipeline(repository, &status, file)));
        response.repositories.push(repositories::view::summary(state, repository, status));
    }
    add_data_triggers(state, project, &mut response.items);

    let numbers = run_numbers(state, project);
    let listed: BTreeSet<String> = response.items.iter().map(|item| item.name.clone()).collect();
    let others = numbers.keys().map(ToString::to_string).filter(|name| !listed.contains(name));
    response.items.extend(others.map(|name| PipelineSummary { name, ..Default::default() }));
    if response.items.len() > PIPELINES_MAX {
        let total = response.items.len();
        response.notes.push(format!("only {PIPELINES_MAX} of {total} pipelines are listed"));
        response.items.truncate(PIPELINES_MAX);
    }

    response.notes.extend(failed_days::notes(state, project));
    response.notes.extend(add_recent_runs(ctx, state, project, &numbers, &mut response.items));
    let runs = response.items.iter_mut().flat_map(|item| &mut item.runs);
    response.notes.extend(ctx.gated_metrics.add_metrics(&ctx.store, project, runs));
    response
}

/// Describes a repository's file as the last poll read it on the default branch.
fn connected_pipeline(
    repository: &Repository,
    status: &RepositoryStatus,
    file: &str,
) -> PipelineSummary {
    let mut decisions = repository.decisions.iter().rev().filter(|it| it.file == file);
    let last_run = decisions.find_map(|decision| decision.run.as_ref());
    let mut summary = PipelineSummary {
        name: last_run.map(|run| run.pipeline.to_string()).unwrap_or_default(),
        repository: repository.name.to_string(),
        file: file.to_owned(),
        ..Default::default()
    };

    match status.files.get(file) {
        None => {
            "the file has not been read from the default branch".clone_into(&mut summary.problem)
        }
        Some(Err(reason)) => summary.problem.clone_from(reason),
        Some(Ok(pipeline)) => {
            let (name, triggers) = (&pipeline.name, &pipeline.triggers);
            let now_ms = wall_ms();
            let schedules = triggers.schedule.iter().filter(|_| !repository.paused);
            summary.next_firing_ms = schedules
                .filter_map(|schedule| next_firing_after(schedule, now_ms))
                .min()
                .unwrap_or(0);
            summary.name = name.to_string();
            summary.triggers = describe_triggers(triggers);

            // A broken branch that releases nothing is its author's concern.
            let mut blocked = repository.blocked.iter().filter(|(_, it)| it.affects_releases);
            let own = blocked.find(|(source, _)| source.file() == Some(file));
            summary.problem =
                own.map(|(source, it)| format!("{source}: {}", it.reason)).unwrap_or_default();
        }
    }
    summary
}

/// Adds each data trigger to its repository's file, or as a pipeline of its own.
fn add_data_triggers(state: &State, project: &ProjectName, items: &mut Vec<PipelineSummary>) {
    for (owner, trigger) in state.data_triggers_of(project) {
        let wait_reason = trigger.delay_reason.as_deref().unwrap_or_default();
        let view = datasets::view::trigger((state, project), owner, trigger, wait_reason);
        if let TriggerOwner::Submitted(name) = owner {
            let file = view.file.clone();
            items.push(PipelineSummary { name: name.to_string(), file, ..Default::default() });
        }

        let mut newest_first = items.iter_mut().rev();
        let own = newest_first.find(|it| it.repository == view.repository && it.file == view.file);
        let Some(item) = own else { continue };
        item.triggers.extend(view.watched.iter().cloned());
        if item.problem.is_empty() {
            item.problem.clone_from(&view.problem);
        }
        item.data_trigger = Some(view);
    }
}

fn run_numbers<'a>(state: &'a State, project: &ProjectName) -> RunNumbers<'a> {
    let mut numbers = RunNumbers::new();
    for run in state.runs.values().filter(|run| run.project == *project) {
        numbers.entry(&run.name.pipeline).or_default().insert(run.name.number);
    }

    for (name, archived) in state.archives.get(project).into_iter().flat_map(|it| &it.pipelines) {
        let ranges = archived.runs.iter().rev();
        for number in ranges.flat_map(|&(first, last)| (first..=last).rev()).take(SEARCHED_RUNS) {
            numbers.entry(name).or_default().insert(number);
        }
    }
    numbers
}

/// Adds each pipeline's newest runs. Ad hoc commands of the same name would hide its last result, so they
/// are listed only under a name that has nothing else. Returns a note if some runs are missing.
fn add_recent_runs(
    ctx: &ServerContext,
    state: &State,
    project: &ProjectName,
    numbers: &RunNumbers<'_>,
    items: &mut [PipelineSummary],
) -> Option<String> {
    let summary = |name: RunName| -> Option<v1::Run> {
        match state.run(project, &name) {
            Some(run) => Some(listed_run(state, run)),
            None => {
                let summary =
                    ctx.read_model.archived_summary(project, &name.to_string()).ok()??;
                Some(with_labels(state, summary))
            }
        }
    };

    let mut is_complete = true;
    for (pipeline, numbers) in numbers {
        for item in items.iter_mut().filter(|item| item.name == pipeline.as_str()) {
            let mut commands = Vec::new();
            for &number in numbers.iter().rev().take(SEARCHED_RUNS) {
                match summary(RunName { pipeline: PipelineName::clone(pipeline), number }) {
                    Some(run) if run.command.is_empty() => item.runs.push(run),
                    Some(run) => commands.push(run),
                    None => is_complete = false,
                }
                if item.runs.len() == RECENT_RUNS {
                    break;
                }
            }
            if item.runs.is_empty() {
                item.runs.extend(commands.into_iter().take(RECENT_RUNS));
            }
        }
    }
    (!is_complete).then(|| "some archived runs are not indexed yet; try again".to_owned())
}
