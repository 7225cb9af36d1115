//! The resolve controller. For each waiting task whose dependencies have finished, it evaluates
//! conditions, resolves inputs and looks up the stage cache.

mod built_in;
mod git;
mod images;
mod mounts;
mod previous_inputs;
mod selected_files;

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_blobs::store::unless_unavailable;
use runyard_leader::cache_trust::{CacheAccess, cache_access};
use runyard_leader::content_key::{self, CacheKeyInputs};
use runyard_leader::requeue::Requeue;
use runyard_leader::resolve::{ResolveFailure, TaskReadiness, task_readiness, variables};
use runyard_leader::stage_spec;
use runyard_pipeline::Stage;
use runyard_proto::v1::CodeFile;
use runyard_state::entity::{ResolvedInput, ResolvedSource, Run, Task, TaskState};
use runyard_state::{Command, Resolution, ResolveTasks, State};
use runyard_types::{Cause, TaskKey, encode};
use tonic::Status;

use self::built_in::BuiltInResolver;
use self::git::GitResolver;
use self::mounts::{FingerprintStatus, MountPolicy};
use self::previous_inputs::CacheKeyHistory;
use self::selected_files::SelectedFiles;
use super::context::ControllerContext;
use crate::grpc_status::{self, status};
use crate::stage_cache;

/// Maximum number of tasks resolved per log entry.
const BATCH: usize = 256;
/// Maximum size of one task's resolution, and of a whole batch: half the maximum log entry size.
const ITEM_BYTES_MAX: usize = 512 << 10;

pub(super) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let view = ctx.replicated.local_view();
    ctx.surveys.retain_waiting_lookups(&view.state);
    if view.state.resolvable.is_empty() {
        return Ok(Requeue::Idle);
    }
    let worker = ctx.clone();
    let state = Arc::clone(&view.state);
    // Tasks that are waiting for a fingerprint lookup are revisited when it completes.
    let (items, next) = tokio::task::spawn_blocking(move || resolve_all(&worker, &state))
        .await
        .map_err(grpc_status::task_failed("resolve tasks"))?;
    for items in batches(items).into_iter().filter(|items| !items.is_empty()) {
        ctx.replicated
            .propose(Command::ResolveTasks(ResolveTasks { items }))
            .await
            .map_err(status)?;
    }
    ctx.surveys.retain_waiting_lookups(&ctx.replicated.local_view().state);
    Ok(next)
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
            Some(batch) if batch.len() < BATCH && bytes <= ITEM_BYTES_MAX => {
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

/// Resolves the waiting tasks of a hypothetical run, for a plan. Stores nothing.
pub(crate) fn dry_run(
    ctx: &ControllerContext,
    state: &State,
    run: &Run,
    files: &[CodeFile],
) -> Vec<(TaskKey, Resolution)> {
    let mut items = Vec::new();
    let stages = state
        .resolvable
        .iter()
        .filter(|(project, name, _)| *project == run.project && *name == run.name);
    let mut latest = CacheKeyHistory::default();
    let mut git = GitResolver::for_plan(files);
    let (mut built_in, mut selected) = Default::default();
    for (project, name, stage_name) in stages {
        let Some(stage) = run.pipeline.stage(stage_name.as_str()) else { continue };
        let mut code = Some(content_key::code_files_in_listing(files, stage, run.pipeline.version));
        let waiting = state.stage_tasks(project, name, stage_name);
        for task in waiting.filter(|task| task.state == TaskState::Waiting) {
            let known = ResolveContext {
                code: &mut code,
                latest: &mut latest,
                git: &mut git,
                built_in: &mut built_in,
                selected: &mut selected,
                mounts: MountPolicy::AsBefore,
            };
            let decided = decide(ctx, state, run, stage, task, known);
            let resolution = match decided {
                Ok(ResolveDecision::Is(resolution) | ResolveDecision::Runs(resolution, _)) => {
                    resolution
                }
                // A built-in stage waits for results that a plan does not have.
                Ok(ResolveDecision::Later) => continue,
                Err((cause, reason)) => Resolution::Fail { cause, reason },
            };
            items.push((task.key.clone(), resolution));
        }
    }
    items
}

/// Returns the resolutions that need not wait for the blob store, and when to try the others.
fn resolve_all(ctx: &ControllerContext, state: &State) -> (Vec<(TaskKey, Resolution)>, Requeue) {
    ctx.store.without_waiting(|| {
        let mut latest = CacheKeyHistory::default();
        let resolved = resolutions(ctx, state, &mut latest);
        latest.store(ctx);
        resolved
    })
}

fn resolutions(
    ctx: &ControllerContext,
    state: &State,
    latest: &mut CacheKeyHistory,
) -> (Vec<(TaskKey, Resolution)>, Requeue) {
    let (mut items, mut next) = (Vec::new(), Requeue::OnChange);
    let mut git = GitResolver::default();
    let (mut built_in, mut selected) = Default::default();
    for (project, name, stage_name) in state.resolvable.iter() {
        let Some(run) = state.run(project, name) else { continue };
        if state.hold_on(run).is_some() || run.awaited_approver(stage_name).is_some() {
            continue;
        }
        let mut code = None;
        for task in state
            .stage_tasks(project, name, stage_name)
            .filter(|task| task.state == TaskState::Waiting)
        {
            let Some(stage) =
                task.stage.as_ref().and_then(|stage| run.pipeline.stage(stage.as_str()))
            else {
                continue;
            };
            let known = ResolveContext {
                code: &mut code,
                latest,
                git: &mut git,
                built_in: &mut built_in,
                selected: &mut selected,
                mounts: MountPolicy::Surveyed,
            };
            // An outage of the store must neither fail the task nor count as a cache miss.
            let Some(decided) = unless_unavailable(|| decide(ctx, state, run, stage, task, known))
            else {
                next = Requeue::After(super::IDLE);
                break;
            };
            let resolution = match decided {
                Ok(ResolveDecision::Is(resolution)) => resolution,
                Ok(ResolveDecision::Runs(resolution, components)) => {
                    // Other runs' cache misses and plans must not be compared with a fork's inputs, or with old ones.
                    if !run.policy.is_fork() && run.policy.reproduces.is_none() {
                        latest.set(ctx, &task.key, &components);
                    }
                    resolution
                }
                // All tasks of a stage share their mounts, image and requirements, so the rest must wait too.
                Ok(ResolveDecision::Later) => break,
                Err((cause, reason)) => Resolution::Fail { cause, reason },
            };
            items.push((task.key.clone(), resolution));
            if items.len() >= 16 * BATCH {
                return (items, next);
            }
        }
    }
    (items, next)
}

type CodeDigests = Option<BTreeMap<String, String>>;

/// The inputs to a resolution that are not in the replicated state.
struct ResolveContext<'a, 'f> {
    code: &'a mut CodeDigests,
    latest: &'a mut CacheKeyHistory,
    git: &'a mut GitResolver<'f>,
    built_in: &'a mut BuiltInResolver,
    selected: &'a mut SelectedFiles,
    mounts: MountPolicy,
}

/// The result of resolving one task.
enum ResolveDecision {
    Is(Resolution),
    /// The task has to run, with these cache key inputs.
    Runs(Resolution, CacheKeyInputs),
    /// A mount fingerprint, an image digest or a commit is still being looked up, or a built-in
    /// stage waits.
    Later,
}

fn decide(
    ctx: &ControllerContext,
    state: &State,
    run: &Run,
    stage: &Stage,
    task: &Task,
    ResolveContext { code, latest, git, built_in, selected, mounts }: ResolveContext<'_, '_>,
) -> Result<ResolveDecision, ResolveFailure> {
    let done = |resolution| Ok(ResolveDecision::Is(resolution));
    if let Some(preparation) = &stage.preparation {
        let resolution =
            built_in.resolve(ctx, (latest, mounts), (state, run, task), (stage, preparation))?;
        return Ok(resolution.map_or(ResolveDecision::Later, ResolveDecision::Is));
    }
    let mut inputs = match task_readiness(state, run, stage, task)? {
        TaskReadiness::Is(resolution) => return done(resolution),
        TaskReadiness::Runs(inputs) => inputs,
    };
    // Fingerprint mounts even if this run bypasses the cache, because later runs may reuse its
    // result.
    let verified = mounts::fingerprints(&inputs);
    let mut held = match stage.cache {
        true => mounts.fill(ctx, latest, (state, task), &mut inputs),
        false => FingerprintStatus::Unknown(String::new()),
    };
    mounts::check_still_as_verified(&verified, &inputs)?;
    if let Some(image) = &stage.image {
        let found = images::resolve(ctx, latest, mounts, (state, run, task), image);
        let (input, known) = found.map_err(|why| (Cause::Error, why))?;
        if known == FingerprintStatus::Underway {
            return Ok(ResolveDecision::Later);
        }
        inputs.push(input);
        held = held.and(known);
    }
    let (commits, known) = git.resolve(ctx, latest, (state, run, stage, task))?;
    inputs.extend(commits);
    if known == FingerprintStatus::Underway {
        return Ok(ResolveDecision::Later);
    }
    held = held.and(known);
    if held == FingerprintStatus::Underway {
        return Ok(ResolveDecision::Later);
    }
    if stage_spec::runs_on_coordinator(stage) || task.sweep().is_some() {
        return done(Resolution::Begin { inputs });
    }
    let mut variables = variables(state, run, stage, task)?;
    variables.extend(runyard_leader::deployment_variables::revision_variables(state, run, stage));
    if code.is_none() {
        *code = Some(match run.code_root {
            Some(root) => {
                content_key::code_files(&ctx.store, &run.project, root, stage, run.pipeline.version)
                    .map_err(|error| {
                        (Cause::Error, format!("failed to read the code snapshot: {error}"))
                    })?
            }
            None => BTreeMap::new(),
        });
    }
    let empty = BTreeMap::new();
    let files = code.as_ref().unwrap_or(&empty);
    let counted = selected.for_key((&ctx.store, &run.project), stage, &inputs)?;
    let components = content_key::components(run, stage, task, &counted, &variables, files);
    let key = components.key();
    let usable = stage.cache && !run.no_cache && !matches!(held, FingerprintStatus::Unknown(_));
    let cached = usable.then(|| stage_cache::find(&ctx.store, &run.project, &key)).flatten();
    let access =
        cached.as_ref().map(|it| cache_access(state, run, stage, it.trust, it.code.as_ref()));
    if let (Some(cached), Some(CacheAccess::Adopted), MountPolicy::Surveyed) =
        (&cached, access, mounts)
    {
        stage_cache::adopt(&ctx.store, (state, run), &key, cached);
    }

    let reason = match (cached, &held) {
        (Some(cached), _) if access == Some(CacheAccess::Refused) => format!(
            "its cached result is from {}, whose run had unmerged code or fewer rights, and a version is made from it",
            cached.attempt
        ),
        (Some(cached), FingerprintStatus::Assumed(mounts)) => {
            format!("restored if {mounts} is unchanged since {}, otherwise run", cached.attempt)
        }
        (Some(cached), _) => {
            return done(Resolution::Restore {
                content_key: key,
                inputs,
                result: cached.result,
                reason: format!("no dependency has changed since {}", cached.attempt),
            });
        }
        (None, _) => miss_reason((ctx, latest), run, stage, task, &components, &held),
    };
    let known =
        |input: &ResolvedInput| !matches!(input.source, ResolvedSource::Mount { found: None, .. });
    let content_key = inputs.iter().all(known).then_some(key);
    let queued = Resolution::Queue { content_key, inputs, env: variables, reason };
    Ok(ResolveDecision::Runs(queued, components))
}

fn miss_reason(
    (ctx, latest): (&ControllerContext, &mut CacheKeyHistory),
    run: &Run,
    stage: &Stage,
    task: &Task,
    now: &CacheKeyInputs,
    held: &FingerprintStatus,
) -> String {
    if run.no_cache {
        return "the cache is disabled for this run".to_owned();
    }
    if !stage.cache {
        return "the stage has `cache: false`".to_owned();
    }
    if let FingerprintStatus::Unknown(why) = held {
        return why.clone();
    }
    match latest.get(ctx, &task.key) {
        None => "it has not run before".to_owned(),
        Some(before) => {
            let changed = now.describe_changes_since(&before);
            match changed.len() {
                0 => "its previous result is no longer cached, or it did not succeed".to_owned(),
                1..=3 => format!("changed: {}", changed.join(", ")),
                n => format!("changed: {} and {} more", changed[..3].join(", "), n - 3),
            }
        }
    }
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
