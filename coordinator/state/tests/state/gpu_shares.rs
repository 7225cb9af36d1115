//! Tests workers that share a device: allocation, release, accounting and the state version.

use runyard_state::{Command, CommandError, Placement, WorkerPlacement};
use runyard_types::{AttemptKey, Outcome, TimestampMs};

use super::ci::{connected, fork};
use super::common::{TestEnv, node, project, task};

const SHARES: &str = "version: 1
name: s
stages:
  half: { run: x, resources: { gpu: 0.5, cpu: 0.1 } }
  third: { run: x, resources: { gpu: 0.334, cpu: 0.1 } }
  quarter: { run: x, resources: { gpu: 0.25, cpu: 0.1 } }
  huge: { run: x, resources: { gpu: { share: 900GB }, cpu: 0.1 } }
  whole: { run: x, resources: { gpu: 1, cpu: 0.1 } }
";

fn submitted() -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 2);
    env.finalize();
    env.submit(SHARES);
    env.resolve();
    env
}

fn place(env: &mut TestEnv, stage: &str, device: usize) -> Result<AttemptKey, CommandError> {
    let uuid = env.state.nodes[&node("n1")].devices[device].uuid.clone();
    let workers = vec![WorkerPlacement { node: node("n1"), devices: vec![uuid] }];
    env.try_placement(Placement { task: task(&format!("s-1/{stage}")), workers, predecessor: None })
}

fn refusal(env: &mut TestEnv, stage: &str, device: usize) -> String {
    place(env, stage, device).expect_err("it does not fit").to_string()
}

#[test]
fn shares_fill_a_device_up_to_its_whole_and_are_released_one_by_one() {
    let mut env = submitted();
    place(&mut env, "half", 0).expect("it is free");
    place(&mut env, "third", 0).expect("half is free");
    assert!(refusal(&mut env, "quarter", 0).contains("has 0.166 free, and 0.25 is needed"));
    assert!(refusal(&mut env, "whole", 0).contains("and 1 is needed"));
    assert!(refusal(&mut env, "huge", 1).contains("has 1 free"));
    place(&mut env, "whole", 1).expect("it is free");
    assert!(refusal(&mut env, "quarter", 1).contains("is held by"));
    assert_eq!(env.state.gpu_thousandths_held()[&project()], 1_834);
    env.restart();

    env.finish("s-1/half.1", Outcome::Succeeded);
    assert!(refusal(&mut env, "quarter", 0).contains("0.166 free"), "it is not released yet");
    env.release("s-1/half.1");
    place(&mut env, "quarter", 0).expect("its neighbour left");
    for attempt in ["s-1/third.1", "s-1/quarter.1"] {
        env.finish(attempt, Outcome::Succeeded);
        env.release(attempt);
    }
    assert!(env.state.nodes[&node("n1")].used.shares.is_empty());
    env.check_replay();
}

#[test]
fn device_time_and_cost_of_a_share_are_in_proportion() {
    let mut env = submitted();
    let mut priced = runyard_state::entity::Node::clone(&env.state.nodes[&node("n1")]);
    priced.labels.insert("gpu-hour".into(), "2EUR".into());
    env.state.nodes.insert_mut(node("n1"), priced.into());
    place(&mut env, "quarter", 0).expect("it is free");
    env.run_worker("s-1/quarter.1:0");
    let attempt = &env.task("s-1/quarter").attempts[0];
    let spent =
        attempt.resource_usage(TimestampMs(attempt.started_at.expect("it runs").0 + 3_600_000));
    assert_eq!((spent.device_ms, spent.cost["EUR"]), (900_000, 500_000));
}

#[test]
fn parts_of_a_gpu_need_a_finalized_cluster_and_a_new_agent() {
    for gpu in ["0.5", "{ mig: 2g.20gb }"] {
        let text =
            format!("version: 1\nname: s\nstages:\n  a: {{ run: x, resources: {{ gpu: {gpu} }} }}");
        let mut env = TestEnv::with_nodes(1, 1);
        env.state.version = 3;
        let submit = Command::SubmitRun(Box::new(env.submission(&text)));
        let error = env
            .state
            .check_version_allows(&submit)
            .expect_err("0.1.0 would take a whole GPU")
            .to_string();
        assert!(error.contains("a GPU share or a MIG profile"), "{error}");
        assert!(error.contains("runyard cluster finalize"), "{error}");
        env.finalize();
        env.submit(&text);
    }
}

#[test]
fn share_of_a_fork_becomes_a_whole_device() {
    let mut env = connected();
    let mut submission = env.submission(SHARES);
    submission.policy = fork("c0ffee");
    env.ok(Command::SubmitRun(Box::new(submission)));
    let gpu = |key| env.task(key).resources.gpu.clone();
    assert_eq!(gpu("s-1/half"), gpu("s-1/whole"));
    let huge = gpu("s-1/huge");
    assert_eq!((huge.share, huge.memory.min.map(|bytes| bytes.0)), (None, Some(900_000_000_000)));
}
