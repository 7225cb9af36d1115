//! Compares the results of a reproducing run with those of the original run.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::{BlobStore, TreeListing};
use runyard_proto::v1::{
    CompareReproductionRequest, ComparedMetric, ComparedOutput, ReproductionReport,
};
use runyard_requests::grpc_status::{proposal_status, task_failed};
use runyard_requests::names;
use runyard_state::entity::{Reproduction, ResolvedSource, Task, TaskResult, TaskState};
use runyard_transport::task::blocking;
use runyard_types::states::ReproductionVerdict;
use runyard_types::{Digest, Parent, ProjectName, TaskKey};
use tonic::Status;

use super::reference;
use crate::context::ServerContext;

/// Maximum size of the names of all changed files, which keeps the report within a response.
const CHANGED_FILES_BYTES_MAX: usize = 32 << 20;

pub(super) async fn compare(
    ctx: &ServerContext,
    request: CompareReproductionRequest,
) -> Result<ReproductionReport, Status> {
    let project = names::parse_project(&request.project)?;
    let run_ctx = ctx.with_archived(&request.project, &request.run).await?;
    let view = run_ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let run = names::resolve_run(&view.state, &project, &request.run)?;
    let reproduction = run.policy.reproduces.as_deref().ok_or_else(|| {
        Status::invalid_argument(format!(
            "run {} does not reproduce a version; start one with `runyard reproduce NAME@VERSION`",
            run.name
        ))
    })?;

    let (producer, root) =
        reference::producer_and_root(&view.state, &project, &reproduction.version)?;
    let original_run = reproduction.original_run.to_string();
    let original_view =
        ctx.with_archived(&request.project, &original_run).await?.replicated.local_view();
    names::resolve_run(&original_view.state, &project, &original_run)?;

    let mut report = ReproductionReport {
        run: run.name.to_string(),
        version: reproduction.version.to_string(),
        original_run,
        ..Default::default()
    };
    // The version's own task is in another run if it reused the original.
    let is_producer =
        |key: &TaskKey| (run.stage_of(key), key.index) == (run.stage_of(&producer), producer.index);
    // Skip the built-in stages that prepare inputs, and the stages that did not run again.
    let stages = run.pipeline.user_stages();
    for stage in stages.filter(|stage| run.policy.reused_stage(&stage.name).is_none()) {
        let tasks = view.state.stage_tasks(&project, &run.name, &stage.name);
        // Skip the task that stands for a whole sweep. Its trials are tasks of their own.
        for task in tasks.filter(|task| task.sweep().is_none()) {
            let key = original_key(reproduction, task);
            if let Some(original) = key.and_then(|key| original_view.state.tasks.get(&key)) {
                compare_task(
                    &mut report,
                    original,
                    task,
                    is_producer(&original.key).then_some(root),
                );
            }
        }
    }

    // The output that the reproduced version was registered from.
    let version_output = report.outputs.iter().find(|output| output.is_version);
    report.verdict = version_output
        .map_or(ReproductionVerdict::Missing.as_str(), |output| &output.verdict)
        .to_owned();

    let store = ctx.store.clone();
    let listing = blocking(move || {
        let different = report
            .outputs
            .iter_mut()
            .rev()
            .filter(|output| output.verdict == ReproductionVerdict::Different);
        let mut bytes_left = CHANGED_FILES_BYTES_MAX;
        different.for_each(|output| list_changed_files(&store, &project, output, &mut bytes_left));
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

/// Adds a task's outputs, metrics and changed inputs to the report. `version_root` is the version's tree, if
/// `original` made it.
fn compare_task(
    report: &mut ReproductionReport,
    original: &Task,
    task: &Task,
    version_root: Option<Digest>,
) {
    let key = original.key.to_string();
    let name = key.split_once('/').map_or(key.as_str(), |(_, name)| name);
    let empty_result = TaskResult::default();
    let succeeded = task.state == TaskState::Succeeded;
    let result = if succeeded { &*task.result } else { &empty_result };

    for (output, original_output) in &original.result.outputs {
        let root = result.outputs.get(output).map(|output| output.root);
        let verdict = match root {
            None => ReproductionVerdict::Missing,
            Some(root) if root == original_output.root => ReproductionVerdict::Same,
            Some(_) => ReproductionVerdict::Different,
        };
        report.outputs.push(ComparedOutput {
            name: format!("{name}.{output}"),
            verdict: verdict.into(),
            original_root: original_output.root.to_string(),
            root: root.map(|root| root.to_string()).unwrap_or_default(),
            is_version: version_root == Some(original_output.root),
            ..Default::default()
        });
    }
    for change in changed_registry_reads(original, task) {
        if !report.changed_inputs.contains(&change) {
            report.changed_inputs.push(change);
        }
    }
    if !succeeded {
        return;
    }

    let metrics: BTreeSet<_> =
        original.result.metrics.keys().chain(result.metrics.keys()).collect();
    for metric in metrics {
        let [original_value, value] =
            [&*original.result, result].map(|side| side.metrics.get(metric).copied());
        if original_value.map(f64::to_bits) != value.map(f64::to_bits) {
            report.metrics.push(ComparedMetric {
                name: format!("{name}.{metric}"),
                original: original_value,
                value,
            });
        }
    }

    let original_mounts = mounts(original);
    for (path, fingerprint) in mounts(task) {
        let change = match (original_mounts.get(path).copied().flatten(), fingerprint) {
            (Some(original_fingerprint), Some(fingerprint))
                if original_fingerprint == fingerprint =>
            {
                continue;
            }
            (Some(_), Some(_)) => format!("mount:{path} has changed"),
            _ => format!("mount:{path} may have changed"),
        };
        if !report.changed_inputs.contains(&change) {
            report.changed_inputs.push(change);
        }
    }
}

/// Describes the model versions that only one of the two tasks read through MLflow.
fn changed_registry_reads(original: &Task, task: &Task) -> Vec<String> {
    let (used_then, used_now): (BTreeSet<_>, BTreeSet<_>) =
        (original.versions_read().collect(), task.versions_read().collect());
    // The original may be from before reads were recorded, and `task` may be yet to read.
    if used_then.is_empty() || !task.state.is_final() {
        return Vec::new();
    }

    let added = used_now
        .difference(&used_then)
        .map(|version| format!("{version} was read through MLflow, but not by the original run"));
    let missing = used_then
        .difference(&used_now)
        .map(|version| format!("{version} was read through MLflow only by the original run"));
    added.chain(missing).collect()
}

/// Returns the fingerprint of each of a task's mounts, where it is certain.
fn mounts(task: &Task) -> BTreeMap<&str, Option<Digest>> {
    let mounts = task.inputs.iter().filter_map(|input| {
        let ResolvedSource::Mount { path, fingerprint, .. } = &input.source else {
            return None;
        };
        let may_have_changed = task.result.unverified_mounts.contains(&input.name);
        Some((path.as_str(), if may_have_changed { None } else { *fingerprint }))
    });
    mounts.collect()
}

/// Names the files that differ. The verdict rests on the digests, so it stands if a tree is
/// unreadable.
fn list_changed_files(
    store: &BlobStore,
    project: &ProjectName,
    output: &mut ComparedOutput,
    bytes_left: &mut usize,
) {
    let tree = |root: &str| store.listing(project, Digest::parse(root).ok()?).ok();
    let (Some(original), Some(reproduced)) = (tree(&output.original_root), tree(&output.root))
    else {
        return;
    };
    let changed = changed_files(&original, &reproduced);
    output.changed_files_total = changed.len() as u64;
    for path in changed {
        let Some(rest) = bytes_left.checked_sub(path.len()) else { break };
        *bytes_left = rest;
        output.changed_files.push(path.to_owned());
    }
}

fn changed_files<'a>(original: &'a TreeListing, reproduced: &'a TreeListing) -> BTreeSet<&'a str> {
    let mut unmatched: BTreeMap<_, _> =
        original.files.iter().map(|file| (file.path.as_str(), file)).collect();
    let mut changed = BTreeSet::new();
    for file in &reproduced.files {
        let old = unmatched.remove(file.path.as_str());
        if old.is_none_or(|old| old.chunks != file.chunks || old.executable != file.executable) {
            changed.insert(file.path.as_str());
        }
    }

    changed.extend(unmatched.into_keys());
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_names_the_version_that_a_moved_alias_gave() {
        let mut env = runyard_test_state::StateFixture::new();
        env.node("n1", &[]);
        let [original, again] = [1, 2].map(|number| {
            env.submit("version: 3\nname: t\nstages:\n  train: { run: x }\n");
            let name = format!("t-{number}/train");
            env.queue(&name, Vec::new());
            let attempt = env.place(&name, &["n1"]);
            env.read_version(&attempt, "base", number);
            env.finish(
                attempt.clone(),
                runyard_types::Outcome::Succeeded,
                0,
                TaskResult::default(),
            );
            Task::clone(&env.state.tasks[&attempt.task])
        });

        let mut report = ReproductionReport::default();
        compare_task(&mut report, &original, &original, None);
        assert!(report.changed_inputs.is_empty());
        compare_task(&mut report, &original, &again, None);
        assert!(report.changed_inputs[0].starts_with("model://base@2 was read through MLflow"));
    }
}
