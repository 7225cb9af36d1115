use runyard_proto::v1::PoolJob;
use runyard_state::entity::Quota;
use runyard_test_state::{StateFixture, task};
use runyard_types::{Parent, Resources};

use super::*;

const HOUR_MS: u64 = 3_600_000;

/// Returns a pool of at most 4 nodes, each with 4 GPUs for 8 hours.
fn pool() -> NodePool {
    let mut env = StateFixture::new();
    env.node("sample", &[]);
    env.devices("sample", 4);
    let shape = env.state.nodes.values().next().map(|node| NodeShape::of(node, None));
    let lifetime_ms = Some(8 * HOUR_MS);
    NodePool { name: "gpu".into(), max_nodes: 4, shape, lifetime_ms, ..NodePool::default() }
}

fn arriving(name: &str, nodes: usize) -> PoolJob {
    let hosts = (0..nodes).map(|rank| format!("{name}-{rank}")).collect();
    let description = format!("job {name}");
    PoolJob { name: name.into(), hosts, description, is_arriving: true, is_outdated: false }
}

/// Returns a cluster without nodes in which `count` stages with these keys wait.
fn waiting(count: usize, keys: &str) -> StateFixture {
    let mut env = StateFixture::new();
    let stages: Vec<String> = (0..count).map(|n| format!("  s{n}: {{ run: x, {keys} }}")).collect();
    env.submit(&format!("version: 3\nname: p\nstages:\n{}\n", stages.join("\n")));
    (0..count).for_each(|n| env.queue(&format!("p-1/s{n}"), Vec::new()));
    env
}

fn decided(env: &StateFixture, pool: &NodePool) -> PoolDecision {
    decide(&LeaderSoftState::new(), &env.state, env.state.clock.elapsed, pool, &[])
}

const ONE_GPU: &str = "timeout: 1h, resources: { gpu: 1 }";

#[test]
fn pool_starts_as_many_jobs_as_the_waiting_tasks_fill_up_to_its_limit() {
    for (tasks, jobs) in [(1, 1), (4, 1), (5, 2), (12, 3), (40, 4)] {
        assert_eq!(decided(&waiting(tasks, ONE_GPU), &pool()).start, vec![1; jobs], "{tasks}");
    }
}

#[test]
fn free_nodes_and_arriving_jobs_count_and_surplus_jobs_are_unneeded() {
    let mut env = waiting(6, ONE_GPU);
    let pool = NodePool { jobs: vec![arriving("a", 1), arriving("b", 1)], ..pool() };
    let decision = decided(&env, &pool);
    assert!(decision.start.is_empty() && decision.unneeded.is_empty(), "{decision:?}");
    assert_eq!(decision.awaited_jobs.len(), 6);

    env.node("own", &[]);
    env.devices("own", 2);
    assert_eq!(decided(&env, &pool).unneeded, ["b"]);
    assert_eq!(decided(&env, &NodePool { max_nodes: 0, ..pool }).unneeded, ["a", "b"]);
}

#[test]
fn gang_is_one_job_within_the_limit() {
    let gangs = waiting(3, "timeout: 1h, nodes: 2, resources: { gpu: 4 }");
    assert_eq!(decided(&gangs, &pool()).start, [2, 2]);
    assert_eq!(decided(&gangs, &NodePool { jobs: vec![arriving("a", 2)], ..pool() }).start, [2]);
    assert!(decided(&gangs, &NodePool { max_nodes: 1, ..pool() }).start.is_empty());

    let pool = NodePool { jobs: vec![arriving("a", 2)], ..pool() };
    let decision = decided(&waiting(1, ONE_GPU), &pool);
    assert_eq!((decision.start, decision.unneeded), (vec![1], vec!["a".to_owned()]));
}

#[test]
fn work_that_a_new_node_could_not_run_requests_nothing_and_says_why() {
    for (keys, words) in [
        ("resources: { gpu: 1 }", "neither `checkpoint:` nor `timeout:`"),
        ("timeout: 9h", "shutting down within"),
        ("timeout: 1h, resources: { gpu: 8 }", "at most 4 GPUs"),
    ] {
        let (env, pool) = (waiting(1, keys), pool());
        assert_eq!(decided(&env, &pool), PoolDecision::default(), "{keys}");
        let wanted = demand(&env.state, env.state.tasks.get(&task("p-1/s0")).expect("a task"));
        let reason = explain_wait(&pool, &env.state, &wanted).unwrap_or_default();
        assert!(reason.contains(words), "{reason}");
    }
    assert_eq!(decided(&waiting(1, "timeout: 48h, checkpoint: ckpt/"), &pool()).start, [1]);
}

#[test]
fn quota_limits_the_jobs() {
    let mut env = waiting(16, ONE_GPU);
    let quota = Quota { gpus: Some(5), ..Quota::default() };
    env.state.quotas.insert_mut(task("p-1/s0").project, quota);
    assert_eq!(decided(&env, &pool()).start, [1, 1]);
}

#[test]
fn pool_tries_one_job_while_its_shape_is_unknown_or_its_jobs_fail() {
    let env = waiting(80, "timeout: 1h, resources: { gpu: 'H100:1' }");
    let unknown = NodePool { shape: None, ..pool() };
    for pool in [unknown.clone(), NodePool { problem: "it failed".into(), ..pool() }] {
        assert_eq!(decided(&env, &pool).start, [1]);
        let pool = NodePool { jobs: vec![arriving("a", 1)], ..pool };
        assert!(decided(&env, &pool).start.is_empty());
    }
    assert!(decided(&waiting(1, "resources: { gpu: 1 }"), &unknown).start.is_empty());
}

#[test]
fn task_that_waits_for_a_lookup_requests_a_node() {
    let mut env = StateFixture::new();
    env.submit("version: 3\nname: p\nstages: { a: { run: x, timeout: 1h } }\n");
    let lookups = [Demand::new(task("p-1/a"), Resources::default())];
    let now = env.state.clock.elapsed;
    assert_eq!(decide(&LeaderSoftState::new(), &env.state, now, &pool(), &lookups).start, [1]);
}

#[test]
fn replica_uses_a_pool_only_with_the_toleration() {
    let pool = NodePool { lifetime_ms: None, ..pool() };
    let parent = Parent::Revision { deployment: "chat".parse().expect("a name"), revision: 1 };
    let mut replica = Demand::new(TaskKey { parent, ..task("p-1/a") }, Resources::default());
    assert!(obstacle(&pool, &replica).is_some_and(|reason| reason.contains(POOL_TOLERATION)));

    let toleration = POOL_TOLERATION.parse().expect("a toleration");
    replica.resources.constrain(|it| _ = it.tolerations.insert(toleration));
    assert_eq!(obstacle(&pool, &replica), None);
}
