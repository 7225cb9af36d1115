//! Compares the results of a reproducing run with those of the original run.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::{BlobStore, Tree};
use runyard_proto::v1::{
    CompareReproductionRequest, ComparedMetric, ComparedOutput, ReproductionReport,
};
use runyard_state::entity::{Reproduction, ResolvedSource, Task, TaskResult, TaskState};
use runyard_types::{Digest, Parent, ProjectName, TaskKey};
use tonic::Status;

use super::reference;
use crate::api::names;
use crate::context::ServerContext;
use crate::grpc_status::{status, task_failed};

const CHANGED_FILES_MAX: usize = 20;
/// Maximum number of outputs whose trees are read to name the files that differ.
const LISTED_OUTPUTS_MAX: usize = 20;

pub(super) async fn compare(
    ctx: &ServerContext,
    request: CompareReproductionRequest,
) -> Result<ReproductionReport, Status> {
    let project = names::project(&request.project)?;
    let now = ctx.with_archived(&request.project, &request.run).await?;
    let now = now.replicated.linearizable_view().await.map_err(status)?;
    let run = names::run(&now.state, &project, &request.run)?;
    let reproduction = run.policy.reproduces.as_deref().ok_or_else(|| {
        Status::invalid_argument(format!(
            "run {} does not reproduce a version; start one with `runyard reproduce NAME@VERSION`",
            run.name
        ))
    })?;
    let (maker, root) = reference::origin(&now.state, &project, &reproduction.version)?;
    let original_run = reproduction.original_run.to_string();
    let before = ctx.with_archived(&request.project, &original_run).await?.replicated.local_view();
    names::run(&before.state, &project, &original_run)?;

    let mut report = ReproductionReport {
        run: run.name.to_string(),
        version: reproduction.version.to_string(),
        original_run,
        ..Default::default()
    };
    for stage in run.pipeline.stages.iter().filter(|stage| stage.preparation.is_none()) {
        let tasks = now.state.stage_tasks(&project, &run.name, &stage.name);
        for task in tasks.filter(|task| task.sweep().is_none()) {
            let key = original_key(reproduction, task);
            if let Some(original) = key.and_then(|key| before.state.tasks.get(&key)) {
                compare_task(&mut report, original, task, (original.key == maker).then_some(root));
            }
        }
    }
    let of_version = report.outputs.iter().find(|output| output.is_version);
    report.verdict = of_version.map_or("missing", |output| &output.verdict).to_owned();
    let store = ctx.store.clone();
    let listing = tokio::task::spawn_blocking(move || {
        let different = report.outputs.iter_mut().rev().filter(|it| it.verdict == "different");
        different.take(LISTED_OUTPUTS_MAX).for_each(|it| list_changed_files(&store, &project, it));
        report
    });
    listing.await.map_err(task_failed("compare the outputs"))
}

fn original_key(reproduction: &Reproduction, task: &Task) -> Option<TaskKey> {
    let stage = task.stage.clone()?;
    let index = match task.trial() {
        Some(_) => Some(reproduction.original_trial(&stage, task.key.index?)?.number),
        None => task.key.index,
    };
    let parent = Parent::Stage { run: reproduction.original_run.clone(), stage };
    Some(TaskKey { project: task.key.project.clone(), parent, index })
}

/// Adds a task's outputs, metrics and mounts to the report. `version` is the version's tree, if
/// `original` made it.
fn compare_task(
    report: &mut ReproductionReport,
    original: &Task,
    task: &Task,
    version: Option<Digest>,
) {
    let key = original.key.to_string();
    let name = key.split_once('/').map_or(key.as_str(), |(_, name)| name);
    let nothing = TaskResult::default();
    let succeeded = task.state == TaskState::Succeeded;
    let result = if succeeded { &*task.result } else { &nothing };
    for (output, before) in &original.result.outputs {
        let root = result.outputs.get(output).map(|output| output.root);
        let verdict =
            root.map_or("missing", |root| if root == before.root { "same" } else { "different" });
        report.outputs.push(ComparedOutput {
            name: format!("{name}.{output}"),
            verdict: verdict.to_owned(),
            original_root: before.root.to_string(),
            root: root.map(|root| root.to_string()).unwrap_or_default(),
            is_version: version == Some(before.root),
            ..Default::default()
        });
    }
    if !succeeded {
        return;
    }
    let metrics: BTreeSet<_> =
        original.result.metrics.keys().chain(result.metrics.keys()).collect();
    for metric in metrics {
        let [before, value] = [&*original.result, result].map(|it| it.metrics.get(metric).copied());
        if before.map(f64::to_bits) != value.map(f64::to_bits) {
            report.metrics.push(ComparedMetric {
                name: format!("{name}.{metric}"),
                original: before,
                value,
            });
        }
    }
    let before = mounts(original);
    for (path, found) in mounts(task) {
        let change = match (before.get(path).copied().flatten(), found) {
            (Some(before), Some(found)) if before == found => continue,
            (Some(_), Some(_)) => format!("mount:{path} has changed"),
            _ => format!("mount:{path} may have changed"),
        };
        if !report.changed_inputs.contains(&change) {
            report.changed_inputs.push(change);
        }
    }
}

/// Returns the fingerprint of each of a task's mounts, where it is certain.
fn mounts(task: &Task) -> BTreeMap<&str, Option<Digest>> {
    let mounts = task.inputs.iter().filter_map(|input| {
        let ResolvedSource::Mount { path, found, .. } = &input.source else { return None };
        Some((path.as_str(), found.filter(|_| !task.result.mounts_unsure.contains(&input.name))))
    });
    mounts.collect()
}

/// Names the files that differ. The verdict rests on the digests, so it stands if a tree is
/// unreadable.
fn list_changed_files(store: &BlobStore, project: &ProjectName, output: &mut ComparedOutput) {
    let tree = |root: &str| store.tree(project, Digest::parse(root).ok()?).ok();
    let (Some(before), Some(now)) = (tree(&output.original_root), tree(&output.root)) else {
        return;
    };
    let changed = changed_files(&before, &now);
    output.changed_files_total = changed.len() as u64;
    output.changed_files = changed.into_iter().take(CHANGED_FILES_MAX).map(str::to_owned).collect();
}

fn changed_files<'a>(before: &'a Tree, now: &'a Tree) -> BTreeSet<&'a str> {
    let mut unmatched: BTreeMap<_, _> =
        before.files.iter().map(|file| (file.path.as_str(), file)).collect();
    let mut changed = BTreeSet::new();
    for file in &now.files {
        let old = unmatched.remove(file.path.as_str());
        if old.is_none_or(|old| old.chunks != file.chunks || old.executable != file.executable) {
            changed.insert(file.path.as_str());
        }
    }
    changed.extend(unmatched.into_keys());
    changed
}
