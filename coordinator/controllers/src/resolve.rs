//! The resolve controller. For each waiting task whose dependencies have finished, it evaluates
//! conditions, resolves inputs and looks up the stage cache.

mod built_in;
mod built_trees;
mod from_run;
mod git;
mod host_data;
mod images;
mod lookup;
mod mounts;
mod previous_inputs;
mod rounds;
mod selected_files;
mod shards;
mod twins;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use runyard_leader::approval_waiver::request_or_waive;
use runyard_leader::content_key::{self, CacheKeyInputs};
use runyard_leader::from_run::WantedWork;
use runyard_leader::model_places::CommittedModels;
use runyard_leader::private_server::server_input;
use runyard_leader::requeue::Requeue;
use runyard_leader::resolve::{ResolveFailure, TaskReadiness, task_readiness, task_variables};
use runyard_leader::stage_spec;
use runyard_pipeline::{FanOut, Source, Stage};
use runyard_proto::v1::CodeFile;
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_stage_cache::result_key;
use runyard_state::entity::{ResolvedInput, ResolvedSource, ResumePoint, Run, Task, TaskState};
use runyard_state::{Command, Resolution, ResolveTasks, State};
use runyard_transport::task::blocking;
use runyard_types::{Cause, Digest, TaskKey, encode};
use tonic::Status;

use self::built_in::BuiltInResolver;
use self::built_trees::BuiltTrees;
use self::git::GitResolver;
use self::images::ChosenImages;
use self::lookup::{CacheHit, CacheLookup, StageMemo, WITHOUT_FILES};
use self::mounts::{FingerprintStatus, MountPolicy};
use self::previous_inputs::CacheKeyHistory;
use self::rounds::Rounds;
use self::selected_files::SelectedFiles;
use crate::context::ControllerContext;
use crate::deploy::read_warm_up_file;
use crate::task_code::TaskCode;

/// Maximum number of tasks resolved per log entry.
const BATCH_TASKS_MAX: usize = 256;
/// Maximum size of one task's resolution, and of a whole batch: half the maximum log entry size.
const ITEM_BYTES_MAX: usize = 512 << 10;
/// The time after which a round proposes what it has, and looks for new stages.
const ROUND_TIME: Duration = Duration::from_millis(200);

pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let mut rounds = Rounds::default();
    loop {
        let state = Arc::clone(&ctx.replicated.local_view().state);
        ctx.fingerprint_lookups.retain_waiting_lookups(&state);
        ctx.soft_state.awaited_shards.retain_waiting(&state);
        ctx.lock_tentative_twins().retain(|stage, _| state.resolvable_stages.contains(stage));
        if state.resolvable_stages.is_empty() {
            return Ok(Requeue::Idle);
        }

        let blocking_ctx = ctx.clone();
        // Tasks that are waiting for a fingerprint lookup are revisited when it completes.
        let round = blocking(move || (rounds.resolve(&blocking_ctx, &state, ROUND_TIME), rounds));
        let (items, advanced) = round.await.map_err(grpc_status::task_failed("resolve tasks"))?;
        rounds = advanced;

        for items in batches(items).into_iter().filter(|items| !items.is_empty()) {
            ctx.replicated
                .propose(Command::ResolveTasks(ResolveTasks { items }))
                .await
                .map_err(proposal_status)?;
        }

        if !rounds.has_more {
            ctx.fingerprint_lookups.retain_waiting_lookups(&ctx.replicated.local_view().state);
            return Ok(rounds.requeue());
        }
    }
}

/// Splits resolutions into batches that fit in a log entry. A resolution that is too large on its
/// own fails its task.
fn batches(items: Vec<(TaskKey, Resolution)>) -> Vec<Vec<(TaskKey, Resolution)>> {
    let mut batches = vec![Vec::new()];
    let mut bytes = 0;
    for (key, resolution) in items {
        let size = encode(&resolution).len();
        let resolution = if size > ITEM_BYTES_MAX {
            let reason = format!(
                "its inputs and variables total {size} bytes, over the limit of {ITEM_BYTES_MAX}"
            );
            Resolution::Fail { cause: Cause::Failure, reason }
        } else {
            resolution
        };

        bytes += size.min(ITEM_BYTES_MAX);
        match batches.last_mut() {
            Some(batch) if batch.len() < BATCH_TASKS_MAX && bytes <= ITEM_BYTES_MAX => {
                batch.push((key, resolution))
            }
            _ => {
                bytes = size.min(ITEM_BYTES_MAX);
                batches.push(vec![(key, resolution)]);
            }
        }
    }
    batches
}

/// How a dry run resolves a task whose cached result depends on what only an agent can check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UncheckedResult {
    Runs,
    IsRestored,
}

/// Resolves the waiting tasks of a hypothetical run, for a plan. Records nothing.
pub fn dry_run(
    ctx: &ControllerContext,
    state: &State,
    run: &Run,
    files: &[CodeFile],
    unchecked: UncheckedResult,
) -> Vec<(TaskKey, Resolution)> {
    let mut items = Vec::new();
    let stages = state
        .resolvable_stages
        .iter()
        .filter(|(project, name, _)| *project == run.project && *name == run.name);
    let mut resolvers = ResolveContext::new(Some(files), unchecked);

    for (project, name, stage_name) in stages {
        let Some(stage) = run.pipeline.stage(stage_name.as_str()) else { continue };
        resolvers.memo = StageMemo::default();
        let waiting = state.stage_tasks(project, name, stage_name);
        for task in waiting.filter(|task| task.state == TaskState::Waiting) {
            let decision = decide(ctx, state, run, stage, task, &mut resolvers);
            let resolution = match decision {
                Ok(
                    ResolveDecision::Resolved(resolution) | ResolveDecision::Runs(resolution, ..),
                ) => resolution,
                // A built-in stage waits for results that a plan does not have.
                Ok(ResolveDecision::Later) => continue,
                Err((cause, reason)) => Resolution::Fail { cause, reason },
            };
            items.push((task.key.clone(), resolution));
        }
    }

    items
}

/// Asks for a task's approval, or waives it. Later stages are resolved as in a plan, because a lookup
/// would delay the question, and its result would be stale after the answer.
fn resolve_approval(ctx: &ControllerContext, state: &State, key: &TaskKey) -> Resolution {
    let resolve = |trial: &State, run: &Run| {
        let files = match run.code_root {
            Some(root) => content_key::list_snapshot_files(&ctx.store, &run.project, root).ok(),
            None => Some(Vec::new()),
        };
        files
            .map(|files| dry_run(ctx, trial, run, &files, UncheckedResult::Runs))
            .unwrap_or_default()
    };
    let read_file = |run: &Run, root, path: &str| read_warm_up_file(ctx, run, root, path);
    request_or_waive(state, key, &resolve, &read_file, &*ctx.store)
}

/// A task to resolve, with the state, run and stage that it belongs to.
type WaitingTask<'a> = (&'a State, &'a Run, &'a Stage, &'a Task);

/// The inputs to a resolution that are not in the replicated state.
struct ResolveContext<'f> {
    memo: StageMemo,
    history: CacheKeyHistory,
    git: GitResolver<'f>,
    built_in: BuiltInResolver,
    /// The digests of the files that inputs' patterns select.
    selected: SelectedFiles,
    trees: BuiltTrees,
    images: ChosenImages,
    mounts: MountPolicy,
    /// The files of a plan's code snapshot.
    planned_files: Option<&'f [CodeFile]>,
    unchecked: UncheckedResult,
}

impl<'f> ResolveContext<'f> {
    fn new(planned_files: Option<&'f [CodeFile]>, unchecked: UncheckedResult) -> Self {
        Self {
            memo: StageMemo::default(),
            history: CacheKeyHistory::default(),
            git: planned_files.map(GitResolver::for_plan).unwrap_or_default(),
            built_in: BuiltInResolver::default(),
            selected: SelectedFiles::default(),
            trees: BuiltTrees::default(),
            images: ChosenImages::default(),
            mounts: planned_files.map_or(MountPolicy::AskAgent, |_| MountPolicy::AssumeUnchanged),
            planned_files,
            unchecked,
        }
    }
}

/// The result of resolving one task.
enum ResolveDecision {
    Resolved(Resolution),
    /// The task has to run, with these cache key inputs and this digest of its settings.
    Runs(Resolution, CacheKeyInputs, Digest),
    /// A mount fingerprint, an image digest or a commit is still being looked up, or a built-in
    /// stage waits.
    Later,
}

/// Restores a task's ordinary result, or else one that began at an inherited checkpoint. If the cache
/// has neither, the task runs, from its newest inherited checkpoint if it has one.
fn decide(
    ctx: &ControllerContext,
    state: &State,
    run: &Run,
    stage: &Stage,
    task: &Task,
    resolvers: &mut ResolveContext<'_>,
) -> Result<ResolveDecision, ResolveFailure> {
    let mut decision = decide_from(ctx, (state, run, stage, task), None, resolvers)?;
    for point in run.resume_points(task) {
        if matches!(decision, ResolveDecision::Runs(..)) {
            decision = decide_from(ctx, (state, run, stage, task), Some(point), resolvers)?;
        }
        if let ResolveDecision::Runs(Resolution::Queue { reason, .. }, ..) = &mut decision {
            *reason = format!("resumes from {}", point.label());
        }
    }
    Ok(decision)
}

/// Resolves a task that starts from `point`, or from the beginning.
fn decide_from(
    ctx: &ControllerContext,
    (state, run, stage, task): WaitingTask<'_>,
    point: Option<&ResumePoint>,
    resolvers: &mut ResolveContext<'_>,
) -> Result<ResolveDecision, ResolveFailure> {
    let (mounts, unchecked) = (resolvers.mounts, resolvers.unchecked);
    let ResolveContext {
        memo, history, git, built_in, selected, trees, images, planned_files, ..
    } = resolvers;
    if let Some(preparation) = &stage.preparation {
        let resolution =
            built_in.resolve(ctx, history, mounts, (state, run, stage, task), preparation)?;
        return Ok(resolution.map_or(ResolveDecision::Later, ResolveDecision::Resolved));
    }
    let mut inputs = match task_readiness(state, run, stage, task)? {
        TaskReadiness::Resolved(resolution) => return Ok(ResolveDecision::Resolved(resolution)),
        TaskReadiness::Runs(inputs) => inputs,
    };
    if !crate::leaks::check_gap(&ctx.store, (state, run, stage, task))? {
        return Ok(ResolveDecision::Later);
    }
    trees.complete(&ctx.store, run, stage, &mut inputs)?;
    if let FanOut::Shards(name) = stage.fan_out()
        && task.shard.is_none()
    {
        let is_file = stage.inputs.get(name).is_some_and(|it| matches!(it.source, Source::File(_)));
        return match shards::expand(&ctx.store, run, stage, name, inputs) {
            // A plan uploads no files.
            Err((Cause::Error, _)) if is_file && planned_files.is_some() => {
                Ok(ResolveDecision::Later)
            }
            expansion => expansion.map(ResolveDecision::Resolved),
        };
    }

    // Fingerprint mounts even if this run bypasses the cache, because later runs may reuse its
    // result.
    let verified_fingerprints = mounts::fingerprints(&inputs);
    let mut fingerprint_status = if stage.cache {
        mounts.fill_fingerprints(ctx, history, state, task, &mut inputs)
    } else {
        // No reason is needed: `miss_reason` names `cache: false` first.
        FingerprintStatus::Unknown(String::new())
    };
    mounts::check_still_as_verified(&verified_fingerprints, &inputs)?;

    // A released evaluation already has its images and its commits among its inputs.
    for definition in stage.definitions().filter(|_| run.released_stage(task).is_none()) {
        let waiting = (state, run, definition, task);
        let is_server = !std::ptr::eq(definition, stage);
        let named = |input: ResolvedInput| if is_server { server_input(input) } else { input };
        if let Some(image) = &definition.image {
            let (input, image_status) =
                images::resolve(ctx, history, images, mounts, waiting, image)
                    .map_err(|reason| (Cause::Error, reason))?;
            if image_status == FingerprintStatus::InProgress {
                return Ok(ResolveDecision::Later);
            }
            inputs.push(named(input));
            fingerprint_status = fingerprint_status.and(image_status);
        }

        let (commits, git_status) = git.resolve(ctx, history, waiting)?;
        inputs.extend(commits.into_iter().map(named));
        if git_status == FingerprintStatus::InProgress {
            return Ok(ResolveDecision::Later);
        }
        fingerprint_status = fingerprint_status.and(git_status);
    }
    if fingerprint_status == FingerprintStatus::InProgress {
        return Ok(ResolveDecision::Later);
    }
    selected.check_patterns(&ctx.store, (run, stage, task), &mut inputs)?;
    crate::leaks::warn_of_leak(&ctx.store, (state, run, stage, task), &mut inputs);
    if stage_spec::runs_on_coordinator(stage) || task.sweep().is_some() {
        // The leader drives such a task itself, so it begins without being queued.
        return Ok(ResolveDecision::Resolved(Resolution::Begin { inputs }));
    }

    inputs.extend(point.into_iter().flat_map(ResumePoint::inputs));
    let mut variables = task_variables(state, run, stage, task)?;
    variables.extend(runyard_leader::deployment_variables::revision_variables(state, run, stage));

    let code =
        TaskCode { store: &ctx.store, run, stage, task: Some(task), planned: *planned_files };
    if memo.roots != code.roots() {
        *memo = StageMemo { roots: code.roots(), ..StageMemo::default() };
    }
    let StageMemo { fixed_files, old_key_files, comparisons, mentions, committed, .. } = memo;
    let known = match committed.take().filter(|(last_inputs, _)| *last_inputs == inputs) {
        Some(known) => known,
        None => {
            let found =
                CommittedModels::of_task(&*ctx.store, (run, stage, task), &inputs, *planned_files);
            (inputs.clone(), found.map_err(|reason| (Cause::Error, reason))?)
        }
    };
    let committed = &committed.insert(known).1;
    // One warning is enough for all seeds and baselines.
    if task.variant.is_none() && stage.sibling.is_none() {
        committed.warn(&mut inputs);
    }

    let first_task = state.stage_tasks(&run.project, &run.name, &stage.name).next();
    let previous = || first_task.and_then(|task| history.get(ctx, &task.key)).unwrap_or_default();
    let files = fixed_files
        .get_or_read(stage, &variables, |values| code.fixed_files(values, previous))
        .map_err(|reason| (Cause::Error, reason))?;
    let key_inputs = selected.cache_key_inputs(&ctx.store, run, stage, &inputs)?;
    let mut without_files =
        content_key::components(run, stage, task, &key_inputs, &variables, &BTreeMap::new());
    committed.add_to_key(&mut without_files);
    let task_count = run.stages.get(&stage.name).map_or(1, |progress| progress.total());
    let mut components = files.add_stored_form(without_files.clone(), task_count);
    let settings = files.key(&without_files);
    let key = result_key(settings, code.roots());
    let mut old_components = || {
        let files =
            old_key_files.get_or_read(stage, &variables, |it| code.old_key_files(it)).ok()?;
        let old = without_files.clone().without_merged_outputs();
        Some((files.key(&old), files.add_stored_form(old, task_count)))
    };

    let may_use_cache = stage.cache
        && !run.no_cache
        && !run.repeats_evaluation(&task.key)
        && !matches!(fingerprint_status, FingerprintStatus::Unknown(_));
    let lookup = CacheLookup { ctx, waiting: (state, run, stage, task), code, mounts, mentions };
    let mut found = if may_use_cache {
        lookup.find(settings, comparisons, &mut old_components)
    } else {
        Err(None)
    };
    let mut origin = "";
    if let Some(name) = stage.from_run.as_ref().map(|it| &it.run)
        && may_use_cache
        && matches!(found, Err(None))
    {
        let (inputs, variables, components) =
            (&inputs, &variables, &files.add_to(without_files.clone()));
        let wanted = WantedWork { run, stage, inputs, variables, code: &files.digests, components };
        // An ad hoc run's result passes a stricter rule of trust, and never enters the cache.
        let entry = from_run::find(&ctx.store, state, name, wanted, *planned_files);
        match entry.and_then(|entry| lookup.check(key, entry)) {
            Ok(hit) => (found, origin) = (Ok(hit), "the ad hoc run's result: "),
            // After its first run, a stage is explained by what has changed since that.
            Err(_) if history.get(ctx, &task.key).is_some() => {}
            Err(reason) => found = Err(Some(format!("cannot take the result of {name}: {reason}"))),
        }
    }

    let reason = match found {
        Ok(CacheHit { key, entry, status }) => match fingerprint_status.and(status) {
            FingerprintStatus::Assumed(data) if unchecked == UncheckedResult::Runs => {
                format!("restored if {data} is unchanged since {}, otherwise run", entry.attempt)
            }
            FingerprintStatus::Known | FingerprintStatus::Assumed(_) => {
                return Ok(ResolveDecision::Resolved(Resolution::Restore {
                    content_key: key,
                    inputs,
                    result: entry.result,
                    reason: format!("{origin}no dependency has changed since {}", entry.attempt),
                }));
            }
            FingerprintStatus::InProgress => return Ok(ResolveDecision::Later),
            FingerprintStatus::Unknown(reason) => reason,
        },
        Err(Some(reason)) => reason,
        Err(None) => miss_reason(run, stage, task, &fingerprint_status, || {
            let previous = history.get(ctx, &task.key)?;
            Some(lookup.changes_since(
                previous,
                (settings, &components),
                comparisons,
                &mut old_components,
            ))
        }),
    };

    let has_fingerprint = |input: &ResolvedInput| {
        !matches!(input.source, ResolvedSource::Mount { fingerprint: None, .. })
    };
    let content_key = inputs.iter().all(has_fingerprint).then_some(key);
    if stage.cache && content_key.is_some() {
        code.record(settings, code.roots());
    }
    components.0.insert(WITHOUT_FILES.to_owned(), String::new());
    let queued = Resolution::Queue { content_key, inputs, env: variables, reason };
    Ok(ResolveDecision::Runs(queued, components, settings))
}

/// Says why a task runs. `changes` returns what has changed since it last ran, if it has.
fn miss_reason(
    run: &Run,
    stage: &Stage,
    task: &Task,
    fingerprint_status: &FingerprintStatus,
    changes: impl FnOnce() -> Option<String>,
) -> String {
    if run.no_cache {
        return "the cache is disabled for this run".to_owned();
    }
    if run.repeats_evaluation(&task.key) {
        return "its results had error rows, so the retry repeats it".to_owned();
    }
    if stage.outputs.values().any(|output| output.predictions.is_some()) {
        return "a stage with `predictions:` is never cached".to_owned();
    }
    if !stage.cache {
        return "the stage has `cache: false`".to_owned();
    }
    if let FingerprintStatus::Unknown(reason) = fingerprint_status {
        return reason.clone();
    }

    match changes() {
        Some(changed) if !changed.is_empty() => format!("changed: {changed}"),
        _ if stage.fan_out().is_shards() => {
            format!("no result is cached for the files of `{}`", task.label)
        }
        Some(_) => "its previous result is no longer cached, or it did not succeed".to_owned(),
        None => "it has not run before".to_owned(),
    }
}

/// Resolves every stage in one round, however long that takes.
#[cfg(test)]
fn resolve_all(ctx: &ControllerContext, state: &State) -> (Vec<(TaskKey, Resolution)>, Requeue) {
    let mut rounds = Rounds::default();
    (rounds.resolve(ctx, state, Duration::MAX), rounds.requeue())
}

#[cfg(test)]
mod tests {
    use runyard_test_state::task;

    use super::*;

    #[test]
    fn resolutions_are_batched_within_log_entry_limits() {
        let queue = |bytes: usize| Resolution::Queue {
            content_key: None,
            inputs: Vec::new(),
            env: BTreeMap::from([("BIG".to_owned(), "x".repeat(bytes))]),
            reason: String::new(),
        };
        let items = |sizes: &[usize]| {
            let item =
                |(at, bytes): (usize, &usize)| (task(&format!("big-1/a[{at}]")), queue(*bytes));
            sizes.iter().enumerate().map(item).collect::<Vec<_>>()
        };
        let cut = batches(items(&[10; 600]));
        assert_eq!(cut.iter().map(Vec::len).collect::<Vec<_>>(), [256, 256, 88]);

        let sizes = [300_000, 300_000, 100, 600_000, 500_000];
        let cut = batches(items(&sizes));
        let keys: Vec<_> = cut.iter().flatten().map(|(key, _)| key.clone()).collect();
        assert_eq!(keys, items(&sizes).into_iter().map(|(key, _)| key).collect::<Vec<_>>());
        for batch in &cut {
            let bytes = encode(&ResolveTasks { items: batch.clone() }).len();
            assert!(bytes < 1 << 20, "{bytes}");
        }
        let (_, fourth) = &cut.iter().flatten().collect::<Vec<_>>()[3];
        let Resolution::Fail { cause: Cause::Failure, reason } = fourth else {
            panic!("{fourth:?}")
        };
        assert!(reason.contains("over the limit of 524288"), "{reason}");
    }
}
