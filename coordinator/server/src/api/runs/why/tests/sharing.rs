//! Tests what `why` says about a shared fleet: position, holders and verified suggestions.

use runyard_state::STATE_VERSION;
use runyard_state::entity::Role;
use runyard_test_state::{StateFixture, task};

use super::*;

/// Returns a cluster with one node that has `gpus` GPUs, the first of which `old-1/a` uses.
fn busy_cluster(gpus: u32, old_stage: &str) -> StateFixture {
    let mut env = StateFixture::new();
    env.state.version = STATE_VERSION;
    env.node("n1", &[]);
    env.devices("n1", gpus);
    submit(&mut env, "old", old_stage);
    env.place_on("old-1/a", "n1:0");
    env
}

fn submit(env: &mut StateFixture, name: &str, stage: &str) {
    env.submit(&format!("version: 3\nname: {name}\nstages: {{ a: {{ run: x, {stage} }} }}\n"));
    env.queue_task(task(&format!("{name}-1/a")), Vec::new());
}

fn ask_as(env: &StateFixture, grants: &Grants, later_ms: u64, target: &str) -> WhyResponse {
    let now = DurationMs(env.state.clock.elapsed.0 + later_ms);
    let request = WhyRequest { project: String::new(), target: target.into() };
    let ctx = WhyContext { soft_state: &LeaderSoftState::new(), grants, now };
    why(&env.state, ctx, &request).expect("an answer")
}

fn ask(env: &StateFixture, target: &str) -> WhyResponse {
    ask_as(env, &Grants::everywhere(Role::Viewer), 0, target)
}

#[test]
fn holders_are_named_by_user_and_run_only_in_readable_projects() {
    let mut env = busy_cluster(2, "resources: { gpu: 1 }");
    submit(&mut env, "big", "resources: { gpu: 2 }");
    let answer = ask(&env, "big-1");
    let [holder] = &answer.holders[..] else { panic!("{answer:?}") };
    assert_eq!((&*holder.user, &*holder.run, holder.gpu_thousandths), ("ann", "old-1", 1_000));
    assert_eq!((answer.position, &*answer.cheapest_change), (1, "request 1 GPU per node"));
    let stranger = ask_as(&env, &Grants::default(), 0, "big-1");
    let said = format!("{stranger:?}");
    assert!(!said.contains("old-1") && !said.contains("\"ann\""), "{said}");
    assert!(stranger.holders[0].hidden && stranger.holders[0].gpu_thousandths == 1_000);
}

#[test]
fn suggested_timeout_shrinks_with_time_and_lets_the_task_backfill() {
    let mut env = busy_cluster(2, "timeout: 1h, resources: { gpu: 1 }");
    submit(&mut env, "big", "resources: { gpu: 2 }");
    submit(&mut env, "small", "resources: { gpu: 1 }");
    let minutes = |later_ms| {
        let answer = ask_as(&env, &Grants::everywhere(Role::Viewer), later_ms, "small-1");
        assert!(answer.position == 2 && answer.holders[0].has_reservation, "{answer:?}");
        let text = answer.cheapest_change.strip_prefix("set `timeout: ");
        let number = text.and_then(|text| text.split_once('m')?.0.parse::<u64>().ok());
        number.unwrap_or_else(|| panic!("{answer:?}"))
    };
    let longest = minutes(0);
    assert_eq!(minutes(30 * 60_000), longest - 30);
    for (name, timeout, starts) in [("slow", longest + 1, false), ("quick", longest, true)] {
        submit(&mut env, name, &format!("timeout: {timeout}m, resources: {{ gpu: 1 }}"));
        let answer = ask(&env, &format!("{name}-1"));
        assert_eq!(answer.sentence == "it is about to be placed", starts, "{answer:?}");
    }
}

#[test]
fn checkpoints_are_suggested_if_the_reservation_has_no_known_start() {
    let mut env = busy_cluster(2, "resources: { gpu: 1 }");
    submit(&mut env, "big", "resources: { gpu: 2 }");
    submit(&mut env, "small", "resources: { gpu: 1 }");
    let answer = ask(&env, "small-1");
    assert!(answer.cheapest_change.starts_with("save checkpoints"), "{answer:?}");
    submit(&mut env, "saves", "checkpoint: { keep: 1 }, resources: { gpu: 1 }");
    assert_eq!(ask(&env, "saves-1").sentence, "it is about to be placed");
}

#[test]
fn free_part_of_a_shared_gpu_is_suggested_unless_it_is_reserved() {
    let mut env = busy_cluster(1, "resources: { gpu: 0.6 }");
    submit(&mut env, "first", "resources: { gpu: 1 }");
    submit(&mut env, "second", "resources: { gpu: 1 }");
    let change = |target| ask(&env, target).cheapest_change;
    assert_eq!(change("first-1"), "request a share of one GPU: `gpu: 0.4` or less");
    assert!(change("second-1").starts_with("wait for work on n1"), "{}", change("second-1"));
}
