//! Divides a pass into short rounds, in which projects and their stages take turns.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use runyard_blobs::store::unless_unavailable;
use runyard_leader::requeue::Requeue;
use runyard_leader::shared_shards::ShardsUnderway;
use runyard_pipeline::StageRole;
use runyard_state::entity::{Run, TaskState};
use runyard_state::{Resolution, StageRef, State};
use runyard_types::{ProjectName, TaskKey};

use super::lookup::StageMemo;
use super::twins::{StageTwins, keeps_tentative_wait};
use super::{ResolveContext, ResolveDecision, UncheckedResult, decide, resolve_approval};
use crate::context::ControllerContext;
use crate::task_code::TaskCode;

/// What the rounds of one pass keep.
#[derive(Default)]
pub(super) struct Rounds {
    /// Whether the last round left tasks that the pass has not looked at.
    pub(super) has_more: bool,
    awaits_store: bool,
    interrupted: BTreeMap<StageRef, StageTurn>,
    project_time: BTreeMap<ProjectName, Duration>,
    stage_time: BTreeMap<StageRef, Duration>,
}

/// How far a stage has been resolved.
#[derive(Default)]
struct StageTurn {
    memo: StageMemo,
    last_task: Option<TaskKey>,
    twins: StageTwins,
}

/// What the stages of one round share.
struct Round<'s> {
    resolvers: ResolveContext<'s>,
    underway: Option<ShardsUnderway<'s>>,
    items: Vec<(TaskKey, Resolution)>,
    time: Duration,
}

impl Rounds {
    /// Returns the resolutions that need not wait for the blob store. No stage begins after `time`,
    /// and none goes on for longer.
    pub(super) fn resolve(
        &mut self,
        ctx: &ControllerContext,
        state: &State,
        time: Duration,
    ) -> Vec<(TaskKey, Resolution)> {
        let stages = state.resolvable_stages.iter();
        let mut stages: Vec<_> =
            stages.filter_map(|key| Some((key, due_run(ctx, state, key)?))).collect();
        stages.sort_by_key(|(key, _)| {
            (self.project_time.get(&key.0).copied(), self.stage_time.get(*key).copied())
        });

        let resolvers = ResolveContext::new(None, UncheckedResult::Runs);
        let mut round = Round { resolvers, underway: None, items: Vec::new(), time };
        let mut spent = Duration::ZERO;
        self.has_more = false;
        ctx.store.without_waiting(|| {
            for (key, run) in stages {
                if spent <= time {
                    let started_at = Instant::now();
                    self.take_turn(ctx, (state, run, key), &mut round);
                    let elapsed = started_at.elapsed();
                    spent += elapsed;
                    *self.project_time.entry(key.0.clone()).or_default() += elapsed;
                    *self.stage_time.entry(key.clone()).or_default() += elapsed;
                }
                self.has_more |=
                    self.interrupted.contains_key(key) || !self.stage_time.contains_key(key);
            }
            round.resolvers.history.store(ctx);
            round.items
        })
    }

    pub(super) fn requeue(&self) -> Requeue {
        if self.awaits_store { Requeue::After(crate::RETRY_INTERVAL) } else { Requeue::OnChange }
    }

    fn take_turn<'s>(
        &mut self,
        ctx: &ControllerContext,
        (state, run, key): (&'s State, &Run, &StageRef),
        round: &mut Round<'s>,
    ) {
        let Round { resolvers, underway, items, time } = round;
        let StageTurn { memo, mut last_task, mut twins } =
            self.interrupted.remove(key).unwrap_or_default();
        resolvers.memo = memo;
        // The first task does work for the whole stage. If that counted, a turn might get no further.
        let mut first_resolved_at: Option<Instant> = None;

        for task in state.stage_tasks(&key.0, &key.1, &key.2) {
            if task.state != TaskState::Waiting || last_task.as_ref() >= Some(&task.key) {
                continue;
            }
            if first_resolved_at.is_some_and(|at| at.elapsed() >= *time) {
                let memo = std::mem::take(&mut resolvers.memo);
                self.interrupted.insert(key.clone(), StageTurn { memo, last_task, twins });
                return;
            }
            let Some(stage) = run.definition_of(task) else { continue };

            // An outage of the store must neither fail the task nor count as a cache miss.
            let decision =
                unless_unavailable(|| match decide(ctx, state, run, stage, task, resolvers) {
                    Ok(ResolveDecision::Resolved(Resolution::RequestApproval)) => {
                        Ok(ResolveDecision::Resolved(resolve_approval(ctx, state, &task.key)))
                    }
                    decision => decision,
                });
            let Some(decision) = decision else {
                self.awaits_store = true;
                return;
            };
            first_resolved_at.get_or_insert_with(Instant::now);
            last_task = Some(task.key.clone());

            let resolution = match decision {
                Ok(ResolveDecision::Resolved(resolution)) => resolution,
                Ok(ResolveDecision::Runs(resolution, components, settings)) => {
                    if task.shard.is_some()
                        && matches!(resolution, Resolution::Queue { content_key: Some(_), .. })
                    {
                        let (store, task) = (&*ctx.store, &**task);
                        let code = TaskCode { store, run, stage, task: Some(task), planned: None };
                        let underway = underway.get_or_insert_with(|| ShardsUnderway::new(state));
                        let comparisons = &mut resolvers.memo.comparisons;
                        let waits = unless_unavailable(|| {
                            twins.wait_for_one(
                                (state, underway),
                                (task, settings),
                                code,
                                comparisons,
                            )
                        });
                        let Some(waits) = waits else {
                            self.awaits_store = true;
                            return;
                        };
                        if waits {
                            continue;
                        }
                    }
                    // Later runs and plans explain cache misses from this history, so keep out the
                    // inputs of forks, of shells, of ad hoc commands and of reproductions of old runs.
                    if !run.policy.is_fork()
                        && !matches!(stage.role(), StageRole::AdHoc | StageRole::Shell)
                        && run.policy.reproduces.is_none()
                    {
                        resolvers.history.set(ctx, &task.key, &components);
                    }
                    resolution
                }
                // All tasks of a stage share their mounts, image and requirements, so the rest must wait too.
                Ok(ResolveDecision::Later) => return,
                Err((cause, reason)) => Resolution::Fail { cause, reason },
            };
            items.push((task.key.clone(), resolution));
        }
        ctx.soft_state.awaited_shards.set(key.clone(), twins.awaited);
        match twins.tentative {
            Some(twin) => ctx.lock_tentative_twins().insert(key.clone(), twin),
            None => ctx.lock_tentative_twins().remove(key),
        };
    }
}

/// Returns the run of a stage, unless the stage has to wait. It waits for all twins of its shards at
/// once, because each turn reads the code snapshot.
fn due_run<'s>(ctx: &ControllerContext, state: &'s State, key: &StageRef) -> Option<&'s Run> {
    let run: &Run = state.run(&key.0, &key.1)?;
    let waits = state.start_hold(run).is_some()
        || run.awaited_approver(&key.2).is_some()
        || run.cancelled.is_none()
            && ctx.soft_state.awaited_shards.unfinished_twin(state, key).is_some()
            && ctx.lock_tentative_twins().get(key).is_none_or(|it| keeps_tentative_wait(state, it));
    (!waits).then_some(run)
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::TaskResult;
    use runyard_state::{CancelRun, Command, ResolveTasks, SubmitRun};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::{OpenedFiles, Outcome, TaskReads, encode};

    use super::*;
    use crate::resolve::resolve_all;
    use crate::testing::{TestPeer, put_files};

    const SHARDS: &str = "version: 3\nname: p\nstages:\n  a: { run: x, inputs: { d: 'file:d' }, for-each: d, outputs: { o: o } }\n";

    fn submit(ctx: &ControllerContext, env: &mut StateFixture, change: impl Fn(&mut SubmitRun)) {
        let root = put_files(&ctx.store, &[("x", "1"), ("y", "2"), ("z", "3")]);
        env.submit_with(SHARDS, |run| {
            run.files.insert("d".to_owned(), root);
            change(run);
        });
    }

    fn settle(ctx: &ControllerContext, env: &mut StateFixture) {
        loop {
            let (items, _) = resolve_all(ctx, &env.state);
            if items.is_empty() {
                return;
            }
            env.ok(Command::ResolveTasks(ResolveTasks { items }));
        }
    }

    fn second_run_states(env: &StateFixture) -> [TaskState; 3] {
        [0, 1, 2].map(|index| env.state.tasks[&task(&format!("p-2/a[{index}]"))].state)
    }

    /// Runs a shard of the first run, and caches its result.
    fn finish_shard(
        ctx: &ControllerContext,
        env: &mut StateFixture,
        index: u32,
        result: TaskResult,
    ) {
        let attempt = env.place(&format!("p-1/a[{index}]"), &["n1"]);
        let (done, started) = env.state.attempt(&attempt).expect("placed");
        let run = env.state.runs.values().next().expect("a run");
        let entry = runyard_stage_cache::StageCacheEntry::new(
            &env.state,
            (run, done, started),
            result.clone(),
        );
        let key = done.content_key.expect("a key");
        ctx.store.put_stage_cache_entry(&run.project, &key, &encode(&entry)).expect("written");
        env.finish(attempt, Outcome::Succeeded, 0, result);
    }

    /// Submits a run, and then one that has changed or added the file `edited`.
    fn submit_before_and_after_edit(ctx: &ControllerContext, env: &mut StateFixture, edited: &str) {
        env.node("n1", &[]);
        let mut files = BTreeMap::from([("a.py", "1"), ("serve.py", "1")]);
        for _ in 0..2 {
            let root = put_files(&ctx.store, &Vec::from_iter(files.clone()));
            submit(ctx, env, |run| run.code_root = Some(root));
            settle(ctx, env);
            files.insert(edited, "2");
        }
    }

    #[tokio::test]
    async fn run_with_other_code_shares_the_shards_that_open_no_changed_file() {
        use TaskState::{Queued, Succeeded, Waiting};
        let files = Some(OpenedFiles(["a.py".to_owned()].into()));
        let reads = Some(Box::new(TaskReads { files, ..TaskReads::default() }));
        let result = TaskResult { reads, ..TaskResult::default() };

        // The second run's states before each shard of the first, and after the last.
        let shared = [
            [Waiting; 3],
            [Succeeded, Waiting, Waiting],
            [Succeeded, Waiting, Waiting],
            [Succeeded; 3],
        ];
        for (edited, expected) in [
            ("README.md", shared),
            ("serve.py", shared),
            ("a.py", [[Waiting; 3], [Queued; 3], [Queued; 3], [Queued; 3]]),
            ("new.py", [[Queued; 3]; 4]),
        ] {
            let (peer, mut env) = (TestPeer::new().await, StateFixture::new());
            submit_before_and_after_edit(&peer.ctx, &mut env, edited);
            let mut states = vec![second_run_states(&env)];
            for index in 0..3 {
                finish_shard(&peer.ctx, &mut env, index, result.clone());
                settle(&peer.ctx, &mut env);
                states.push(second_run_states(&env));
            }
            assert_eq!(states, expected, "{edited}");
        }
    }

    #[tokio::test]
    async fn run_with_other_code_does_not_wait_for_unknown_reads_once_all_shards_have_started() {
        let (peer, mut env) = (TestPeer::new().await, StateFixture::new());
        submit_before_and_after_edit(&peer.ctx, &mut env, "a.py");
        for index in 0..3 {
            assert_eq!(second_run_states(&env), [TaskState::Waiting; 3]);
            env.place(&format!("p-1/a[{index}]"), &["n1"]);
            settle(&peer.ctx, &mut env);
        }
        assert_eq!(second_run_states(&env), [TaskState::Queued; 3]);
    }

    #[tokio::test]
    async fn second_run_waits_for_the_same_shards_and_runs_only_those_without_a_result() {
        for is_first_queued_earlier in [true, false] {
            let (peer, mut env) = (TestPeer::new().await, StateFixture::new());
            let (ctx, project) = (&peer.ctx, ProjectName::default_project());
            env.node("n1", &[]);
            submit(ctx, &mut env, |_| {});
            if is_first_queued_earlier {
                settle(ctx, &mut env);
            }
            submit(ctx, &mut env, |_| {});
            settle(ctx, &mut env);
            assert_eq!(second_run_states(&env), [TaskState::Waiting; 3]);

            finish_shard(ctx, &mut env, 0, TaskResult::default());
            let (run, principal) = ("p-1".parse().expect("a run"), "ann".to_owned());
            env.ok(Command::CancelRun(CancelRun {
                project,
                run,
                reason: String::new(),
                principal,
            }));

            settle(ctx, &mut env);
            assert_eq!(
                second_run_states(&env),
                [TaskState::Succeeded, TaskState::Queued, TaskState::Queued]
            );
        }
    }

    #[tokio::test]
    async fn shard_does_not_wait_for_a_fork_or_a_lower_priority_or_without_the_cache() {
        for case in ["fork", "priority", "no cache"] {
            let (peer, mut env) = (TestPeer::new().await, StateFixture::new());
            submit(&peer.ctx, &mut env, |_| {});
            settle(&peer.ctx, &mut env);
            match case {
                "priority" => submit(&peer.ctx, &mut env, |run| run.priority = 1),
                "no cache" => submit(&peer.ctx, &mut env, |run| run.no_cache = true),
                _ => {
                    env.mark_as_fork("p-1");
                    submit(&peer.ctx, &mut env, |_| {});
                }
            }
            settle(&peer.ctx, &mut env);
            assert_eq!(second_run_states(&env), [TaskState::Queued; 3], "{case}");
        }
    }

    #[tokio::test]
    async fn another_project_gets_the_next_turn_and_the_interrupted_stage_continues() {
        let (peer, mut env) = (TestPeer::new().await, StateFixture::new());
        env.submit(
            "version: 3\nname: p\nstages:\n  a: { run: x, matrix: { axes: { k: [1, 2, 3] } } }\n",
        );
        let (mut rounds, mut resolved) = (Rounds::default(), Vec::new());
        // Without any time, a round resolves one task.
        for round in 0..4 {
            let items = rounds.resolve(&peer.ctx, &env.state, Duration::ZERO);
            assert_eq!(rounds.has_more, round < 3);
            resolved.extend(items.iter().map(|(key, _)| key.to_string()));
            env.ok(Command::ResolveTasks(ResolveTasks { items }));
            if round == 0 {
                let lab = ProjectName::new("lab").expect("a name");
                env.submit_to(&lab, "version: 3\nname: q\nstages: { b: { run: x } }\n");
            }
        }
        assert_eq!(resolved, ["p-1/a[0]", "q-1/b", "p-1/a[1]", "p-1/a[2]"]);
    }
}
