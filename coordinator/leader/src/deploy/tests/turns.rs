//! Tests how deployments and tasks share GPUs.

use runyard_state::entity::{RevisionState, TaskState};
use runyard_state::{Command, SaveCheckpoint};
use runyard_test_state::task;
use runyard_types::{AttemptKey, Digest, Outcome, WorkerKey};

use super::fleet::Fleet;
use crate::deploy::held_gpus::{held_gpus, priority_remedy};
use crate::scheduling::demands::demand;
use crate::scheduling::placement::place_queued_tasks;
use crate::scheduling::preempt::PREEMPTION_CHECK;

const ELASTIC: &str = "replicas: { min: 0, max: 1, target-concurrency: 4, scale-down-after: 1h }";

/// Deploys each model with a key of its stage. The last ones stay on the GPUs.
fn serving(gpus: u32, models: &[(&str, &str)]) -> Fleet {
    let mut fleet = Fleet::with_gpus(&[gpus]);
    for (name, stage_key) in models {
        let task = fleet.submit_as(name, stage_key, "server", ELASTIC);
        fleet.finish(&task);
    }
    fleet
}

fn ask(fleet: &mut Fleet, names: &'static [&str], seconds: u32) {
    fleet.tamper =
        Box::new(|report| report.concurrency = names.contains(&report.deployment.as_str()).into());
    fleet.run_for(seconds);
}

fn replica(name: &str) -> runyard_types::TaskKey {
    task(&format!("{name}@1/replica[0]"))
}

fn running(fleet: &Fleet) -> String {
    let runs = |name: &&str| {
        fleet.env.state.tasks.get(&replica(name)).is_some_and(|it| it.running_attempt().is_some())
    };
    ["a", "b", "c"].into_iter().filter(runs).collect()
}

fn train(fleet: &mut Fleet, priority: &str) {
    fleet.env.submit(&format!(
        "version: 3\nname: t\nstages: {{ a: {{ run: x, priority: {priority}, resources: {{ gpu: 1 }} }} }}\n"
    ));
    fleet.env.queue("t-1/a", Vec::new());
}

fn trains(fleet: &Fleet) -> bool {
    fleet.env.state.tasks[&task("t-1/a")].state == TaskState::Active
}

#[test]
fn least_recently_used_model_yields_to_a_waiting_request() {
    for (used, expected) in [([&["b"], &["c"]], "ac"), ([&["c"], &["b"]], "ab")] {
        let mut fleet = serving(2, &[("a", ""), ("b", ""), ("c", "")]);
        assert_eq!(running(&fleet), "bc");
        used.into_iter().for_each(|name| ask(&mut fleet, name, 5));
        ask(&mut fleet, &[], 5);
        ask(&mut fleet, &["a"], 8);
        assert_eq!(running(&fleet), expected);

        ask(&mut fleet, &[], 120);
        assert_eq!(running(&fleet), expected, "only a request brings a model back");
    }
}

#[test]
fn idle_replica_yields_to_a_task_of_its_priority_or_higher() {
    for (own, other, yields) in [
        ("", "normal", true),
        ("", "low", false),
        ("priority: high", "normal", false),
        ("priority: low", "low", true),
    ] {
        let mut fleet = serving(1, &[("a", own)]);
        train(&mut fleet, other);
        ask(&mut fleet, &["a"], 60);
        ask(&mut fleet, &[], 25);
        assert!(!trains(&fleet));
        ask(&mut fleet, &[], 10);
        assert_eq!(trains(&fleet), yields, "{own}, {other}");
    }
}

#[test]
fn warm_revision_on_a_shared_gpu_goes_only_if_the_idle_models_then_yield() {
    for (priority, yields) in [("normal", true), ("low", false)] {
        let mut fleet = Fleet::with_gpus(&[1]);
        fleet.replica_gpu = "0.3";
        for server in ["old", "new"] {
            fleet.deploy(server, &format!("{ELASTIC}, keep-warm: 1h"));
        }
        let other = fleet.submit_as("other", "", "server", ELASTIC);
        fleet.finish(&other);
        train(&mut fleet, priority);
        ask(&mut fleet, &[], 120);
        assert_eq!((trains(&fleet), fleet.running(1).is_empty()), (yields, yields));
        let mut messages = fleet.env.state.events.values().map(|event| event.kind.message());
        assert_eq!(messages.any(|it| it.ends_with("from 1 to 0 to make room for t-1/a")), yields);
    }
}

#[test]
fn replicas_up_to_min_never_yield() {
    let mut fleet = Fleet::with_gpus(&[1]);
    fleet.deploy("server", &ELASTIC.replace("min: 0, max: 1", "min: 1, max: 2"));
    train(&mut fleet, "high");
    fleet.run_for(120);
    assert!(!trains(&fleet));
}

#[test]
fn two_busy_models_take_turns_unless_one_has_priority() {
    let mut fleet = serving(1, &[("a", ""), ("b", "")]);
    let mut seconds = Vec::new();
    for _ in 0..200 {
        ask(&mut fleet, &["a", "b"], 1);
        seconds.push(running(&fleet));
    }
    let turns =
        Vec::from_iter(seconds.chunk_by(|a, b| a == b).filter(|it| !it[0].is_empty()).skip(1));
    assert!(turns.len() >= 8 && turns.windows(2).all(|it| it[0][0] != it[1][0]), "{seconds:?}");
    assert!(turns.iter().rev().skip(1).all(|turn| turn.len() >= 10), "{seconds:?}");

    let mut fleet = serving(1, &[("a", ""), ("b", "priority: high")]);
    ask(&mut fleet, &["a", "b"], 60);
    assert_eq!(
        (running(&fleet), fleet.env.state.tasks[&replica("b")].attempts.len()),
        ("b".to_owned(), 1)
    );
}

#[test]
fn only_a_stages_own_priority_lets_its_waiting_replica_preempt() {
    let mut fleet = serving(1, &[("a", "")]);
    train(&mut fleet, "normal");
    fleet.run_until(trains);
    ask(&mut fleet, &["a"], 3);
    let seen = |fleet: &Fleet| {
        let (state, key) = (&fleet.env.state, replica("a"));
        let is_awaited =
            fleet.soft_state.with_serving_memory(|it| it.turn_queue.awaited.contains(&key));
        (
            state.tasks[&key].priority_class(),
            is_awaited,
            priority_remedy(state, &demand(state, &state.tasks[&key])),
        )
    };
    let remedy = "with `priority: high` in stage serve, it would preempt that work";
    assert_eq!(seen(&fleet), (0, false, Some(remedy.to_owned())));

    let mut fleet = serving(1, &[("a", "priority: low")]);
    train(&mut fleet, "normal");
    fleet.run_until(trains);
    // A new priority needs no new revision, even while requests wait for the GPU.
    ask(&mut fleet, &["a"], 3);
    let stage = fleet.submit_as("a", "priority: high", "server", ELASTIC);
    fleet.finish(&stage);
    ask(&mut fleet, &["a"], 3);
    assert!(matches!(seen(&fleet), (1, true, Some(text)) if text.starts_with("it preempts")));
    ask(&mut fleet, &[], 2);
    assert!(matches!(seen(&fleet), (1, false, _)));
}

#[test]
fn waiting_model_is_not_told_a_tasks_patience() {
    let mut fleet = serving(1, &[("a", ""), ("b", "")]);
    ask(&mut fleet, &["a", "b"], 2);
    let state = &fleet.env.state;
    let held = held_gpus(state, &demand(state, &state.tasks[&replica("a")]), None).unwrap();
    assert_eq!(
        held.remedies[0],
        "wait for its turn: b scales down to 0 when it is idle or has had its turn"
    );
}

#[test]
fn task_behind_steady_traffic_starts_when_its_wait_is_over() {
    for (own, wait_seconds) in [("", 120), ("priority: high", 300)] {
        let mut fleet = serving(1, &[("a", own)]);
        train(&mut fleet, "normal");
        ask(&mut fleet, &["a"], wait_seconds - 5);
        assert!(!trains(&fleet), "{own}");
        ask(&mut fleet, &["a"], 10);
        assert!(trains(&fleet), "{own}");
    }
}

#[test]
fn new_leader_does_not_take_a_replicas_uptime_for_its_start() {
    let mut fleet = serving(1, &[("a", "")]);
    fleet.env.wall_offset_ms += 3_600_000;
    fleet.env.pass(3_600_000);
    fleet.soft_state = super::session();

    train(&mut fleet, "normal");
    ask(&mut fleet, &["a"], 130);
    assert!(trains(&fleet));
}

#[test]
fn backlog_of_a_running_stage_takes_only_an_idle_replica() {
    let mut fleet = serving(2, &[("a", "")]);
    fleet.env.submit(
        "version: 3\nname: t\nstages:\n  a: { run: x, resources: { gpu: 1 }, matrix: { axes: { n: [0, 1] } } }\n",
    );
    fleet.env.queue("t-1/a[0]", Vec::new());
    fleet.env.queue("t-1/a[1]", Vec::new());

    ask(&mut fleet, &["a"], 150);
    assert_eq!(fleet.env.state.tasks[&task("t-1/a[1]")].state, TaskState::Queued);
    ask(&mut fleet, &[], 35);
    assert_eq!(fleet.env.state.tasks[&task("t-1/a[1]")].state, TaskState::Active);
}

#[test]
fn server_that_stays_loaded_gives_way_soon_and_returns_only_with_its_release() {
    let keys = ELASTIC.replace("1h", "never");
    let mut fleet = Fleet::with_gpus(&[1]);
    fleet.deploy("old", &keys);
    fleet.env.pass(3_600_000);
    ask(&mut fleet, &["digits"], 2);
    assert_eq!(fleet.running(1).len(), 1);

    train(&mut fleet, "normal");
    ask(&mut fleet, &[], 10);
    assert!(trains(&fleet));
    let attempt = AttemptKey { task: task("t-1/a"), number: 1 };
    fleet.env.finish(attempt, Outcome::Succeeded, 0, Default::default());
    fleet.run_for(10);
    assert_eq!(fleet.revision(1).wanted_replicas(), 0);

    fleet.deploy("new", &keys);
    fleet.run_for(60);
    assert_eq!(fleet.running(2).len(), 1);
}

#[test]
fn requests_await_the_successor_only_of_an_autoscaled_revision() {
    let autoscaled = ELASTIC.replace("min: 0", "min: 1");
    for (keys, is_awaited) in [(autoscaled.as_str(), true), ("replicas: 1", false)] {
        let mut fleet = Fleet::with_gpus(&[1]);
        let awaited = |fleet: &Fleet| {
            let routes = super::routes(&fleet.env.state);
            Vec::from_iter(routes[0].revisions.iter().map(|it| (it.number, it.awaited)))
        };
        fleet.deploy("old", keys);

        let stage = fleet.submit("new", keys);
        fleet.run_until(|fleet| fleet.deployment().serving.is_none());
        assert_eq!(awaited(&fleet), [(2, is_awaited)]);
        fleet.finish(&stage);
        assert_eq!(awaited(&fleet), [(2, false)]);
    }
}

#[test]
fn release_of_a_sleeping_model_gets_a_turn_and_leaves_the_old_revision_asleep() {
    let mut fleet = serving(1, &[("a", ""), ("b", "")]);
    ask(&mut fleet, &["b"], 5);
    fleet.submit_as("a", "", "new", ELASTIC);
    ask(&mut fleet, &["b"], 20);

    assert!(fleet.has_state(2, RevisionState::Serving));
    assert!(fleet.has_state(1, RevisionState::Retired));
    assert_eq!(fleet.env.state.tasks[&replica("a")].attempts.len(), 1);
}

#[test]
fn release_behind_a_long_training_does_not_time_out() {
    let mut fleet = serving(1, &[("a", "")]);
    train(&mut fleet, "normal");
    fleet.run_until(trains);
    fleet.submit_as("a", "", "new", ELASTIC);
    fleet.run_for(2);
    fleet.env.pass(3 * 3_600_000);
    fleet.run_for(2);
    assert!(fleet.has_state(2, RevisionState::Starting));
}

#[test]
fn request_for_a_server_that_stays_loaded_preempts_only_a_training_that_has_saved() {
    let mut fleet = Fleet::with_gpus(&[1]);
    let stage = fleet.submit_as("a", "", "server", &ELASTIC.replace("1h", "never"));
    fleet.finish(&stage);
    fleet.env.submit(
        "version: 3\nname: t\nstages: { a: { run: x, checkpoint: ckpt, resources: { gpu: 1 } } }\n",
    );
    fleet.env.queue("t-1/a", Vec::new());
    fleet.run_until(trains);

    let sender = tokio::sync::mpsc::channel(1).0;
    fleet.soft_state.open_session(&"n1".parse().unwrap(), sender, &Default::default());
    let preempts = |fleet: &mut Fleet| {
        fleet.soft_state.make_due(PREEMPTION_CHECK);
        let now = fleet.env.state.clock.elapsed;
        let (entries, _) = place_queued_tasks(&fleet.soft_state, &fleet.env.state, now);
        let preemption = entries.into_iter().flatten().find(|it| matches!(it, Command::Preempt(_)));
        preemption.is_some_and(|command| fleet.env.apply(command).outcome.is_ok())
    };
    ask(&mut fleet, &["a"], 5);
    assert!(!preempts(&mut fleet));
    let state = &fleet.env.state;
    assert_eq!(
        priority_remedy(state, &demand(state, &state.tasks[&replica("a")])).unwrap(),
        "a waiting request preempts that work as soon as it has saved a checkpoint"
    );

    let saved_at = fleet.env.state.clock.wall;
    fleet.env.ok(Command::SaveCheckpoint(SaveCheckpoint {
        worker: WorkerKey { attempt: AttemptKey { task: task("t-1/a"), number: 1 }, rank: 0 },
        step: "1".into(),
        saved_at,
        root: Digest::of(b"checkpoint"),
        bytes: 1,
        metrics: None,
    }));
    ask(&mut fleet, &[], 2);
    assert!(!preempts(&mut fleet), "no request waits");
    ask(&mut fleet, &["a"], 2);
    assert!(preempts(&mut fleet));
}
