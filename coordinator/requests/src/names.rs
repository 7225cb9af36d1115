//! Parses and resolves the names in requests, once, at the API boundary.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline_model::ModelRef;
use runyard_state::State;
use runyard_state::entity::{Model, ModelVersion, Run, Task};
use runyard_types::{
    AttemptKey, DeploymentName, Label, ModelName, ProjectName, RunName, StageName, Taint, TaskKey,
    WorkerKey,
};
use tonic::Status;

fn invalid(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Parses a request's project name. An empty name means `default`.
pub fn parse_project(text: &str) -> Result<ProjectName, Status> {
    if text.is_empty() {
        Ok(ProjectName::default_project())
    } else {
        ProjectName::new(text).map_err(invalid)
    }
}

pub fn parse_model(text: &str) -> Result<ModelName, Status> {
    ModelName::new(text).map_err(invalid)
}

pub fn parse_deployment(text: &str) -> Result<DeploymentName, Status> {
    DeploymentName::new(text).map_err(invalid)
}

pub fn parse_taints(texts: &[String]) -> Result<BTreeSet<Taint>, Status> {
    texts.iter().map(|text| text.parse::<Taint>().map_err(invalid)).collect()
}

pub fn parse_labels(texts: &[String]) -> Result<BTreeMap<String, String>, Status> {
    let parse = |text: &String| text.parse::<Label>().map(|Label { key, value }| (key, value));
    texts.iter().map(|text| parse(text).map_err(invalid)).collect()
}

/// Resolves a run by its name, `@last`, or a unique prefix of its UID.
pub fn resolve_run<'a>(
    state: &'a State,
    project: &ProjectName,
    text: &str,
) -> Result<&'a Run, Status> {
    let mut project_runs = state
        .runs
        .iter()
        .filter(|((run_project, _), _)| run_project == project)
        .map(|(_, run)| &**run);
    if text == "@last" {
        return project_runs
            .max_by_key(|run| (run.created_at, run.uid))
            .ok_or_else(|| Status::not_found("no runs yet; submit one with `runyard run`"));
    }

    if let Ok(name) = text.parse::<RunName>()
        && let Some(run) = state.run(project, &name)
    {
        return Ok(run);
    }

    let uid_prefix = text.to_ascii_uppercase();
    if uid_prefix.len() >= 4 {
        let mut matching =
            project_runs.by_ref().filter(|run| run.uid.to_string().starts_with(&uid_prefix));
        if let Some(first) = matching.next() {
            return match matching.next() {
                None => Ok(first),
                Some(second) => Err(Status::invalid_argument(format!(
                    "UID prefix `{text}` is ambiguous ({}, {}, …); use a longer prefix",
                    first.name, second.name
                ))),
            };
        }
    }

    Err(Status::not_found(format!("run `{text}` not found; list runs with `runyard ps -a`")))
}

/// The entity that a target refers to, from a whole run down to a single worker.
#[derive(Debug)]
pub enum ResolvedTarget<'a> {
    Run(&'a Run),
    Stage(&'a Run, StageName),
    Task(&'a Task),
    /// A task and the attempt's number.
    Attempt(&'a Task, u32),
    /// A task, the attempt's number and the worker's rank.
    Worker(&'a Task, u32, u32),
    /// The replicas of a deployment's revision.
    Revision(Vec<&'a Task>),
}

/// Resolves a target such as `digits-42`, `digits-42/train`, `…[3]`, `…[seed=0]`, `….2`, `….2:0`,
/// `digits@2` or `digits@2/replica[0]`.
pub fn resolve_target<'a>(
    state: &'a State,
    project: &ProjectName,
    text: &str,
) -> Result<ResolvedTarget<'a>, Status> {
    let Some((head, tail)) = text.split_once('/') else {
        let replicas = revision_replicas(state, project, text);
        return if replicas.is_empty() {
            resolve_run(state, project, text).map(ResolvedTarget::Run)
        } else {
            Ok(ResolvedTarget::Revision(replicas))
        };
    };

    let not_found = || {
        Status::not_found(format!(
            "`{text}` not found; see `runyard describe {head}` for valid targets"
        ))
    };
    if !head.contains('@') || head == "@last" {
        let run = resolve_run(state, project, head)?;
        // Replace `@last` or a UID prefix with the run's name.
        let full_name = format!("{}/{tail}", run.name);
        if let Some((stage, label)) =
            tail.strip_suffix(']').and_then(|unclosed| unclosed.split_once('['))
            && label.parse::<u32>().is_err()
        {
            let stage = StageName::new(stage).map_err(invalid)?;
            let labelled =
                state.stage_tasks(project, &run.name, &stage).find(|task| task.label == label);
            return labelled.map(|task| ResolvedTarget::Task(task)).ok_or_else(not_found);
        }
        if let Ok(stage) = StageName::new(tail)
            && run.stages.contains_key(&stage)
        {
            return Ok(ResolvedTarget::Stage(run, stage));
        }
        return resolve_key(state, project, &full_name).ok_or_else(not_found);
    }
    resolve_key(state, project, text).ok_or_else(not_found)
}

/// Returns the replicas of a revision such as `digits@2`, or an empty list if `text` names no
/// revision.
fn revision_replicas<'a>(state: &'a State, project: &ProjectName, text: &str) -> Vec<&'a Task> {
    let parsed = text.split_once('@').and_then(|(name, number)| {
        Some((DeploymentName::new(name).ok()?, number.parse::<u32>().ok()?))
    });
    let Some((name, number)) = parsed else { return Vec::new() };
    state.replicas(project, &name, number).map(|task| &**task).collect()
}

fn resolve_key<'a>(
    state: &'a State,
    project: &ProjectName,
    text: &str,
) -> Option<ResolvedTarget<'a>> {
    if let Ok(key) = WorkerKey::parse(project, text) {
        let task = state.tasks.get(&key.attempt.task)?;
        state.worker(&key)?;
        return Some(ResolvedTarget::Worker(task, key.attempt.number, key.rank));
    }
    if let Ok(key) = TaskKey::parse(project, text)
        && let Some(task) = state.tasks.get(&key)
    {
        return Some(ResolvedTarget::Task(task));
    }

    let key = AttemptKey::parse(project, text).ok()?;
    let task = state.tasks.get(&key.task)?;
    state.attempt(&key)?;
    Some(ResolvedTarget::Attempt(task, key.number))
}

impl<'a> ResolvedTarget<'a> {
    /// Returns the tasks that the target covers, in pipeline order.
    pub fn tasks(&self, state: &'a State) -> Vec<&'a Task> {
        match self {
            Self::Run(run) => {
                let declared_stages = run.pipeline.stages.iter().map(|stage| &stage.name);
                let added_stages =
                    run.stages.keys().filter(|name| run.pipeline.stage(name.as_str()).is_none());
                declared_stages
                    .chain(added_stages)
                    .flat_map(|stage| state.stage_tasks(&run.project, &run.name, stage))
                    .map(|task| &**task)
                    .collect()
            }
            Self::Stage(run, stage) => {
                state.stage_tasks(&run.project, &run.name, stage).map(|task| &**task).collect()
            }
            Self::Revision(replicas) => replicas.clone(),
            Self::Task(task) | Self::Attempt(task, _) | Self::Worker(task, _, _) => vec![task],
        }
    }
}

pub fn find_model<'a>(
    state: &'a State,
    project: &ProjectName,
    name: &ModelName,
) -> Result<&'a Model, Status> {
    state.model(project, name).map(|model| &**model).ok_or_else(|| {
        Status::not_found(format!("model `{name}` not found; list models with `runyard models ls`"))
    })
}

/// Returns the version that a number or an alias selects.
pub fn select_version<'a>(model: &'a Model, selector: &str) -> Result<&'a ModelVersion, Status> {
    let name = &model.name;
    let reference = format!("{name}@{selector}").parse::<ModelRef>();
    let reference = reference.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let at = &reference.at;
    model.version_at(at).ok_or_else(|| Status::not_found(model.describe_missing(at)))
}
