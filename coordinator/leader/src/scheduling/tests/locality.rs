//! Tests that tasks go to their data, and that data goes to the nodes of waiting tasks.

use runyard_proto::agent::{CachedTrees, InputSpace, NodeHealth};
use runyard_state::entity::{Quota, ResolvedInput, ResolvedSource, TaskResult};
use runyard_state::{Command, SaveCheckpoint, SetQuota};
use runyard_test_state::StateFixture;
use runyard_types::{Cause, Digest, NodeName, Outcome, ProjectName, WorkerKey};
use tokio::sync::mpsc;

use crate::LeaderSoftState;
use crate::scheduling::placement::place_queued_tasks;

const GIB: u64 = 1 << 30;
const FILE: &str = "version: 3
name: p
stages:
  a: { run: x, resources: { gpu: 1 } }
  b: { run: x, resources: { gpu: 1 } }
  c: { run: x, resources: { gpu: 1 } }
  gang: { run: x, nodes: 3, resources: { gpu: 1 }, retry: 1, checkpoint: { own-shards: 'rank-*' } }
";

fn node(name: &str) -> NodeName {
    name.parse().expect("a name")
}

fn root(content: &str) -> String {
    Digest::of(content.as_bytes()).to_string()
}

/// Returns a cluster whose nodes `n1`, `n2` and so on have these numbers of GPUs.
fn cluster(gpus: &[u32]) -> (StateFixture, LeaderSoftState) {
    let (mut env, soft_state) = (StateFixture::new(), LeaderSoftState::new());
    for (count, number) in gpus.iter().zip(1..) {
        let name = format!("n{number}");
        env.node(&name, &[]);
        env.devices(&name, *count);
        connect(&soft_state, &name);
    }
    env.submit(FILE);
    (env, soft_state)
}

fn connect(soft_state: &LeaderSoftState, name: &str) {
    soft_state.open_session(&node(name), mpsc::channel(1).0, &Default::default());
    let input_space = Some(InputSpace { free_bytes: 1_000 * GIB, ..Default::default() });
    soft_state.set_health(&node(name), NodeHealth { input_space, ..Default::default() });
}

/// Queues a stage with an input that has the digest of the stage's name.
fn queue(env: &mut StateFixture, stage: &str) {
    let input = ResolvedInput {
        name: "data".into(),
        declared_source: "file:data".into(),
        source: ResolvedSource::Tree(Digest::of(stage.as_bytes())),
        workspace_path: None,
        matrix_dir: None,
        warning: None,
        arch: None,
    };
    env.queue(&format!("p-1/{stage}"), vec![input]);
}

/// Runs a pass with all inputs measured, and returns the nodes of the workers that it would place.
fn pass(env: &StateFixture, soft_state: &LeaderSoftState) -> Vec<String> {
    let run = || place_queued_tasks(soft_state, &env.state, env.state.clock.elapsed).0;
    run();
    // A pass asks for the inputs of running tasks only once it knows of a large waiting one.
    while soft_state.has_unmeasured_inputs() {
        for input in soft_state.take_unmeasured_inputs() {
            soft_state.record_input_size(&input, Some(20 * GIB));
        }
        run();
    }

    let placements = run().into_iter().flatten().flat_map(|command| match command {
        Command::Place(placements) => placements,
        _ => Vec::new(),
    });
    placements.flat_map(|it| it.workers).map(|worker| worker.node.to_string()).collect()
}

fn prefetched(soft_state: &LeaderSoftState, name: &str) -> Vec<String> {
    let list = soft_state.watch_input_prefetches().borrow().get(&node(name)).cloned();
    list.unwrap_or_default().trees.into_iter().map(|tree| tree.root).collect()
}

#[test]
fn task_prefers_the_node_with_most_of_its_input_until_that_evicts_it() {
    let (mut env, soft_state) = cluster(&[1, 8, 8]);
    queue(&mut env, "a");
    let report = |name: &str, bytes: u64| {
        let trees = CachedTrees { bytes: [(root("a"), bytes)].into() };
        soft_state.set_cached_trees(&node(name), &trees);
        pass(&env, &soft_state)
    };
    assert_eq!(report("n2", GIB / 8), ["n1"], "a short download is worth the best fit");
    assert_eq!(report("n2", 15 * GIB), ["n2"]);
    assert_eq!(report("n3", 20 * GIB), ["n3"]);

    soft_state.set_cached_trees(&node("n3"), &CachedTrees::default());
    assert_eq!(pass(&env, &soft_state), ["n2"]);
}

#[test]
fn reserved_node_prefetches_and_may_read_only_while_the_task_waits() {
    let (mut env, soft_state) = cluster(&[1, 1]);
    for stage in ["a", "b", "c"] {
        queue(&mut env, stage);
    }
    env.place_on("p-1/a", "n1:0");
    let running = env.place_on("p-1/b", "n2:0");
    let may_read = |name, project: &str| {
        soft_state.is_prefetching(&node(name), &project.parse().expect("a name"))
    };

    assert!(pass(&env, &soft_state).is_empty());
    assert_eq!(prefetched(&soft_state, "n1"), [root("c")]);
    assert!(may_read("n1", "default") && !may_read("n1", "other") && !may_read("n2", "default"));

    env.finish(running, Outcome::Succeeded, 0, TaskResult::default());
    assert_eq!(pass(&env, &soft_state), ["n2"], "it does not wait for the prefetching node");
    assert!(!may_read("n1", "default"));
}

#[test]
fn new_leader_continues_a_prefetch_once_the_node_has_reconnected() {
    let (mut env, old_leader) = cluster(&[1]);
    queue(&mut env, "a");
    queue(&mut env, "b");
    env.place_on("p-1/a", "n1:0");
    assert!(pass(&env, &old_leader).is_empty());
    assert_eq!(prefetched(&old_leader, "n1"), [root("b")]);

    let new_leader = LeaderSoftState::new();
    assert!(pass(&env, &new_leader).is_empty() && prefetched(&new_leader, "n1").is_empty());
    connect(&new_leader, "n1");
    assert!(pass(&env, &new_leader).is_empty());
    assert_eq!(prefetched(&new_leader, "n1"), [root("b")]);
    assert!(new_leader.is_prefetching(&node("n1"), &ProjectName::default_project()));
}

#[test]
fn task_without_a_reservation_is_prefetched_if_only_one_node_fits() {
    for (other_gpus, expected) in [(0, vec![root("b")]), (1, Vec::new())] {
        let (mut env, soft_state) = cluster(&[2, other_gpus]);
        env.ok(Command::SetQuota(SetQuota {
            project: ProjectName::default_project(),
            quota: Quota { gpus: Some(1), ..Quota::default() },
            principal: "ops".into(),
        }));
        queue(&mut env, "a");
        queue(&mut env, "b");
        env.place_on("p-1/a", "n1:0");
        assert!(pass(&env, &soft_state).is_empty());
        assert_eq!(prefetched(&soft_state, "n1"), expected);
    }
}

#[test]
fn each_rank_returns_to_its_shards_and_a_new_node_prefetches_only_its_own() {
    let (mut env, soft_state) = cluster(&[1, 1, 1, 1]);
    env.queue("p-1/gang", Vec::new());
    let attempt = env.place_on("p-1/gang", "n4:0 n2:0 n3:0");
    for rank in 0..3 {
        env.ok(Command::SaveCheckpoint(SaveCheckpoint {
            worker: WorkerKey { attempt: attempt.clone(), rank },
            step: "step-1".into(),
            saved_at: env.state.clock.wall,
            root: Digest::of(format!("rank-{rank}").as_bytes()),
            bytes: GIB,
            metrics: None,
        }));
    }
    let failure = Outcome::Ended { cause: Cause::Failure, reason: "a bug".into() };
    env.finish(attempt, failure, 0, TaskResult::default());
    env.pass(600_000);
    assert_eq!(pass(&env, &soft_state), ["n4", "n2", "n3"]);

    env.queue("p-1/a", Vec::new());
    env.place_on("p-1/a", "n3:0");
    assert_eq!(pass(&env, &soft_state), ["n4", "n2", "n1"]);

    env.queue("p-1/b", Vec::new());
    env.place_on("p-1/b", "n2:0");
    assert!(pass(&env, &soft_state).is_empty());
    assert_eq!(prefetched(&soft_state, "n1"), [root("rank-2")]);
}
