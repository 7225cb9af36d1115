//! Tests what affects placement: taints, labels, maintenance windows and preemption.

use std::collections::{BTreeMap, BTreeSet};

use runyard_state::entity::{Eligibility, JoinBinding, Node, NodeSelector};
use runyard_state::{
    CancelMaintenance, Command, CommandReply, LabelNode, NodeHello, PlanMaintenance, Preempt,
    RemoveNode, SetEligibility, TaintNode, WorkerStep,
};
use runyard_types::{DurationMs, Outcome, TimestampMs};

use super::common::{TestEnv, attempt, hello, node, stage, task};
use super::pipelines::{GANG, LONG, TWO};

fn of<'a>(env: &'a TestEnv, name: &str) -> &'a Node {
    env.state.nodes.get(&node(name)).expect("a node")
}

fn taint(add: &[&str], remove: &[&str]) -> Command {
    Command::TaintNode(TaintNode {
        node: node("n1"),
        add: add.iter().map(|text| text.parse().expect("a taint")).collect(),
        remove: remove.iter().map(ToString::to_string).collect(),
        principal: "ops".into(),
    })
}

fn taints(env: &TestEnv) -> Vec<&str> {
    of(env, "n1").all_taints().into_iter().map(|taint| taint.as_str()).collect()
}

#[test]
fn operators_can_remove_only_operator_set_taints() {
    let mut env = TestEnv::with_nodes(1, 0);
    assert!(env.refused(taint(&["a"], &[])).contains("cluster finalize"));
    env.finalize();
    env.ok(taint(&["team=vision", "spot"], &[]));
    env.ok(taint(&["team=speech"], &["spot"]));
    assert_eq!(taints(&env), ["team=speech"], "one value a key");
    env.ok(taint(&[], &["spot"]));
    let told = hello("n1", 2, 0);
    let taints_of_agent = BTreeSet::from(["own".parse().expect("a taint")]);
    env.ok(Command::NodeHello(Box::new(NodeHello { taints: taints_of_agent, ..told })));
    assert_eq!(taints(&env), ["own", "team=speech"]);
    assert!(env.refused(taint(&[], &["own"])).contains("without `--taint own`"));
    env.hello("n1", 3, 0);
    assert_eq!(taints(&env), ["team=speech"], "its agent says so no more");
}

#[test]
fn a17_taints_from_join_token_cannot_be_removed() {
    let mut env = TestEnv::new();
    env.finalize();
    let binding = JoinBinding {
        taints: ["team=vision".parse().expect("a taint")].into(),
        ..JoinBinding::default()
    };
    env.join_bound("n1", binding);
    assert_eq!(taints(&env), ["team=vision"]);
    assert!(env.refused(taint(&[], &["team"])).contains("is fixed by its join token"));
}

fn label(add: &[(&str, &str)], remove: &[&str]) -> Command {
    Command::LabelNode(LabelNode {
        node: node("n1"),
        add: add.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect(),
        remove: remove.iter().map(ToString::to_string).collect(),
        principal: "ops".into(),
    })
}

fn labels(env: &TestEnv) -> Vec<String> {
    let all = of(env, "n1").all_labels().into_iter();
    all.map(|(key, value)| format!("{key}={value}")).collect()
}

#[test]
fn operator_labels_override_agent_labels_and_survive_agent_restart() {
    let mut env = TestEnv::with_nodes(1, 0);
    assert!(env.refused(label(&[("disk", "ssd")], &[])).contains("cluster finalize"));
    env.finalize();
    let told = |session| {
        let labels = [("disk", "hdd"), ("rack", "a")].map(|(k, v)| (k.into(), v.into())).into();
        Command::NodeHello(Box::new(NodeHello { labels, ..hello("n1", session, 0) }))
    };
    env.ok(told(2));
    env.ok(label(&[("disk", "ssd"), ("site", "lab")], &[]));
    assert_eq!(labels(&env), ["disk=ssd", "rack=a", "site=lab"]);
    env.ok(told(3));
    assert_eq!(labels(&env), ["disk=ssd", "rack=a", "site=lab"]);
    let whom = NodeSelector::Label("disk".into(), "ssd".into());
    assert!(whom.matches(of(&env, "n1")), "all who mean nodes by their labels mean these");
    env.ok(label(&[], &["disk", "site"]));
    assert_eq!(labels(&env), ["disk=hdd", "rack=a"], "the agent's own is back");
    assert!(env.refused(label(&[], &["rack"])).contains("without `--label rack=…`"));
    env.check_replay();
}

#[test]
fn a17_labels_from_join_token_cannot_be_changed() {
    let mut env = TestEnv::new();
    env.finalize();
    let bound =
        JoinBinding { labels: [("site".into(), "lab".into())].into(), ..JoinBinding::default() };
    env.join_bound("n1", bound);
    env.hello("n1", 1, 0);
    for command in [label(&[("site", "hq")], &[]), label(&[], &["site"])] {
        assert!(env.refused(command).contains("is fixed by its join token"));
    }
    assert_eq!(labels(&env), ["site=lab"]);
}

#[test]
fn device_cost_is_recorded_at_placement_time() {
    const HOUR_MS: u64 = 3_600_000;
    let mut env = TestEnv::with_nodes(2, 2);
    let labels = [("gpu-hour".into(), "2.50EUR".into())].into();
    env.ok(Command::NodeHello(Box::new(NodeHello { labels, ..hello("n1", 2, 2) })));
    env.submit(TWO);
    env.resolve();
    let early = env.place("two-1/train", &["n1"]);
    let (_, early) = env.state.attempt(&early).expect("it was placed");
    assert!(early.hour_costs.is_empty(), "an older program would know nothing of it");
    env.work_goes_on_from("two-1/train.1");

    env.finalize();
    env.submit(GANG);
    env.resolve();
    // Two devices on a node with a price, and two on a node without one.
    let gang = env.place("gang-1/train", &["n1", "n2"]).to_string();
    env.ok(label(&[("gpu-hour", "100EUR")], &[]));
    for step in [WorkerStep::Prepared { port: 0 }, WorkerStep::Running { port: 0 }] {
        for rank in 0..2 {
            env.step(&format!("{gang}:{rank}"), step.clone()).expect("a step");
        }
    }
    env.pass(HOUR_MS);
    env.finish(&gang, Outcome::Succeeded);
    env.release(&gang);
    let spent = &env.run("gang-1").stages[&stage("train")].spent;
    let ran_ms = spent.device_ms / 4;
    assert!((HOUR_MS..HOUR_MS + 1_000).contains(&ran_ms), "{spent:?}");
    assert_eq!(spent.cost, BTreeMap::from([("EUR".into(), 5_000_000 * ran_ms / HOUR_MS)]));
    env.check_replay();
}

fn plan(whom: NodeSelector, ahead: u64, lasts: u64, lead: u64, env: &TestEnv) -> Command {
    Command::PlanMaintenance(PlanMaintenance {
        selector: whom,
        from: TimestampMs(env.wall + ahead),
        duration: DurationMs(lasts),
        drain_lead_time: DurationMs(lead),
        reason: "new fan".into(),
        principal: "ops".into(),
        every: None,
    })
}

fn open(name: &str) -> Command {
    Command::SetEligibility(SetEligibility {
        node: node(name),
        eligibility: Eligibility::Open,
        reason: String::new(),
        principal: "ops".into(),
    })
}

#[test]
fn nodes_are_drained_before_their_maintenance_and_opened_after_it() {
    let mut env = TestEnv::with_nodes(2, 0);
    env.finalize();
    let planned = plan(NodeSelector::Node(node("n1")), 60_000, 30_000, 20_000, &env);
    assert_eq!(env.ok(planned), CommandReply::Maintenance(1));
    let at = env.state.next_maintenance_deadline(of(&env, "n1"));
    assert_eq!(at, Some(TimestampMs(env.wall - 10 + 60_000)));
    assert_eq!(env.state.next_maintenance_deadline(of(&env, "n2")), None);
    assert!(env.refused(Command::BeginMaintenance(1)).contains("not due yet"));
    env.pass(40_000);
    env.ok(Command::BeginMaintenance(1));
    let closed = of(&env, "n1");
    assert_eq!(
        (closed.eligibility, closed.eligibility_reason.as_str()),
        (Eligibility::Draining, "maintenance: new fan")
    );
    let whole = at.map(|from| (from, TimestampMs(from.0 + 30_000)));
    assert_eq!(env.state.next_maintenance_window(closed), whole, "it tells of it until it is over");
    let left =
        closed.drain_deadline.expect("all leave at its beginning").0 - env.state.clock.elapsed.0;
    assert!((19_000..=20_000).contains(&left), "{left}");
    assert_eq!(of(&env, "n2").eligibility, Eligibility::Open);
    assert!(env.refused(Command::EndMaintenance(1)).contains("has not ended yet"));
    env.pass(50_000);
    env.ok(Command::EndMaintenance(1));
    assert_eq!(of(&env, "n1").eligibility, Eligibility::Open);
    assert!(env.state.maintenance.is_empty());
    let next = plan(NodeSelector::Node(node("n1")), 1, 1_000, 0, &env);
    assert_eq!(env.ok(next), CommandReply::Maintenance(2), "no number comes twice");
}

#[test]
fn manual_eligibility_change_overrides_maintenance() {
    let mut env = TestEnv::with_nodes(2, 0);
    env.finalize();
    for name in ["n1", "n2"] {
        let command = plan(NodeSelector::Node(node(name)), 0, 60_000, 0, &env);
        env.ok(command);
    }
    env.ok(Command::BeginMaintenance(1));
    env.ok(Command::BeginMaintenance(2));
    assert!(env.state.next_maintenance_window(of(&env, "n1")).is_some());
    env.ok(open("n1"));
    assert_eq!(env.state.next_maintenance_window(of(&env, "n1")), None);
    let planned = env.state.maintenance.get(&1).cloned().expect("it is planned");
    assert!(
        !env.state.is_maintenance_due(&planned, TimestampMs(env.wall)),
        "it is not closed again"
    );
    env.ok(Command::SetEligibility(SetEligibility {
        node: node("n2"),
        eligibility: Eligibility::Cordoned,
        reason: "smoke".into(),
        principal: "ops".into(),
    }));
    let cancel =
        |number| Command::CancelMaintenance(CancelMaintenance { number, principal: "ops".into() });
    env.ok(cancel(1));
    env.ok(cancel(2));
    assert_eq!(of(&env, "n2").eligibility, Eligibility::Cordoned);
    assert!(env.refused(cancel(2)).contains("maintenance window `2` not found"));
}

/// Schedules a maintenance window for `n1` with the reason `words`.
fn plan_n1(env: &mut TestEnv, ahead: u64, lasts: u64, lead: u64, words: &str) {
    let mut planned = plan(NodeSelector::Node(node("n1")), ahead, lasts, lead, env);
    if let Command::PlanMaintenance(plan) = &mut planned {
        plan.reason = words.into();
    }
    env.ok(planned);
}

/// Returns the eligibility of `n1`, its reason, and the seconds until its drain deadline.
fn how(env: &TestEnv) -> (Eligibility, &str, Option<u64>) {
    let node = of(env, "n1");
    let left = node.drain_deadline.map(|by| by.0.saturating_sub(env.state.clock.elapsed.0));
    (node.eligibility, node.eligibility_reason.as_str(), left.map(|ms| ms.div_ceil(1_000)))
}

#[test]
fn node_stays_closed_between_overlapping_maintenance_windows() {
    for begins_itself in [true, false] {
        let mut env = TestEnv::with_nodes(1, 0);
        env.finalize();
        plan_n1(&mut env, 0, 60_000, 0, "fan");
        plan_n1(&mut env, 50_000, 60_000, 0, "disk");
        env.ok(Command::BeginMaintenance(1));
        env.pass(61_000);
        // The leader may not have begun the second window yet.
        if begins_itself {
            env.ok(Command::BeginMaintenance(2));
        }
        env.ok(Command::EndMaintenance(1));
        assert_eq!(how(&env), (Eligibility::Draining, "maintenance: disk", Some(0)));
        env.pass(50_000);
        env.ok(Command::EndMaintenance(2));
        assert_eq!(how(&env), (Eligibility::Open, "", None));
    }
}

#[test]
fn earliest_maintenance_window_sets_drain_deadline() {
    let mut env = TestEnv::with_nodes(1, 0);
    env.finalize();
    plan_n1(&mut env, 100_000, 60_000, 100_000, "fan");
    env.ok(Command::BeginMaintenance(1));
    assert_eq!(how(&env), (Eligibility::Draining, "maintenance: fan", Some(100)));
    plan_n1(&mut env, 20_000, 10_000, 20_000, "disk");
    env.ok(Command::BeginMaintenance(2));
    assert_eq!(how(&env), (Eligibility::Draining, "maintenance: disk", Some(20)));
    let cancel = CancelMaintenance { number: 2, principal: "ops".into() };
    env.ok(Command::CancelMaintenance(cancel));
    assert_eq!(how(&env), (Eligibility::Draining, "maintenance: fan", Some(100)));
    // A node that an operator cordons stays cordoned.
    env.ok(Command::SetEligibility(SetEligibility {
        node: node("n1"),
        eligibility: Eligibility::Cordoned,
        reason: "smoke".into(),
        principal: "ops".into(),
    }));
    env.pass(161_000);
    env.ok(Command::EndMaintenance(1));
    assert_eq!(how(&env), (Eligibility::Cordoned, "smoke", None));
}

#[test]
fn manually_overridden_maintenance_window_no_longer_affects_node() {
    let mut env = TestEnv::with_nodes(1, 0);
    env.finalize();
    plan_n1(&mut env, 0, 500_000, 0, "fan");
    env.ok(Command::BeginMaintenance(1));
    env.ok(open("n1"));
    plan_n1(&mut env, 100_000, 60_000, 100_000, "disk");
    env.ok(Command::BeginMaintenance(2));
    assert_eq!(how(&env), (Eligibility::Draining, "maintenance: disk", Some(100)));
    env.ok(Command::CancelMaintenance(CancelMaintenance { number: 2, principal: "ops".into() }));
    assert_eq!(how(&env), (Eligibility::Open, "", None));
}

#[test]
fn node_rejoining_during_maintenance_is_drained() {
    let mut env = TestEnv::with_nodes(1, 0);
    env.finalize();
    plan_n1(&mut env, 0, 500_000, 0, "fan");
    env.ok(Command::BeginMaintenance(1));
    env.ok(Command::RemoveNode(RemoveNode {
        node: node("n1"),
        force: true,
        principal: "ops".into(),
    }));
    env.join("n1", 0);
    assert_eq!(how(&env).0, Eligibility::Open);
    env.ok(Command::BeginMaintenance(1));
    assert_eq!(how(&env).0, Eligibility::Draining);
}

#[test]
fn recurring_maintenance_is_rescheduled_when_it_ends() {
    const WEEK: u64 = 7 * 86_400_000;
    let mut env = TestEnv::with_nodes(1, 0);
    env.finalize();
    let weekly = |env: &TestEnv, from: u64, every: u64| {
        let mut planned = plan(NodeSelector::Node(node("n1")), 0, 7_200_000, 60_000, env);
        if let Command::PlanMaintenance(plan) = &mut planned {
            (plan.from, plan.every) = (TimestampMs(from), Some(DurationMs(every)));
        }
        planned
    };
    for every in [0, 7_260_000, 400 * 86_400_000] {
        let command = weekly(&env, env.wall, every);
        assert!(env.refused(command).contains("cannot repeat maintenance"), "{every}");
    }
    // The first occurrence began two weeks and an hour ago, so one is in progress now.
    let from = env.wall - 3_600_000;
    let command = weekly(&env, from - 2 * WEEK, WEEK);
    env.ok(command);
    env.ok(Command::BeginMaintenance(1));
    assert_eq!(how(&env).0, Eligibility::Draining);
    assert_eq!(env.state.next_maintenance_deadline(of(&env, "n1")), Some(TimestampMs(from + WEEK)));
    env.pass(3_700_000);
    env.ok(Command::EndMaintenance(1));
    assert_eq!(how(&env).0, Eligibility::Open);
    assert_eq!(env.state.next_maintenance_deadline(of(&env, "n1")), Some(TimestampMs(from + WEEK)));
    assert!(env.refused(Command::BeginMaintenance(1)).contains("not due yet"));
    // After a month of downtime, the cluster continues with the next occurrence.
    env.pass(5 * WEEK);
    env.ok(Command::EndMaintenance(1));
    assert_eq!(
        env.state.next_maintenance_deadline(of(&env, "n1")),
        Some(TimestampMs(from + 6 * WEEK))
    );
}

#[test]
fn maintenance_without_matching_nodes_or_in_the_past_is_rejected() {
    let mut env = TestEnv::with_nodes(1, 0);
    env.finalize();
    let label = NodeSelector::Label("rack".into(), "7".into());
    let command = plan(label, 1_000, 1_000, 0, &env);
    assert!(env.refused(command).contains("node with label `rack=7` not found"));
    let n1 = || NodeSelector::Node(node("n1"));
    for (lasts, part) in
        [(0, "duration must be above zero"), (u64::MAX, "duration must be above zero")]
    {
        let command = plan(n1(), 1_000, lasts, 0, &env);
        assert!(env.refused(command).contains(part));
    }
    let mut past = plan(n1(), 0, 1_000, 0, &env);
    if let Command::PlanMaintenance(plan) = &mut past {
        plan.from = TimestampMs(1);
    }
    assert!(env.refused(past).contains("is in the past"));
}

/// Creates a training attempt running on `n1` and a queued high-priority run.
fn contended() -> TestEnv {
    let mut env = TestEnv::with_nodes(2, 1);
    env.finalize();
    env.submit(LONG);
    env.resolve();
    env.place("long-1/train", &["n1"]);
    env.run_worker("long-1/train.1:0");
    let mut urgent = env.submission(TWO);
    urgent.priority = 1_000_000;
    env.ok(Command::SubmitRun(Box::new(urgent)));
    env.resolve();
    env
}

fn preempt(by: &str, victims: &[&str]) -> Command {
    Command::Preempt(Preempt {
        task: task(by),
        nodes: [node("n1")].into(),
        victims: victims.iter().map(|key| attempt(key)).collect(),
    })
}

#[test]
fn preemption_is_not_a_failure_and_reserves_node_for_preemptor() {
    let mut env = contended();
    let by = task("two-1/train");
    env.ok(preempt("two-1/train", &["long-1/train.1"]));
    let (_, leaving) = env.state.attempt(&attempt("long-1/train.1")).expect("an attempt");
    let stop = leaving.stop.as_ref().expect("it was asked");
    assert!(stop.is_requeued && stop.preempted);
    assert_eq!(stop.reason, "preempted by two-1/train, which has a higher priority");
    let room = env.state.preemption_reservations.get(&by).cloned().expect("it is made");
    assert!(room.nodes.contains(&node("n1")) && env.state.is_preemption_in_progress(&room));
    assert!(
        env.refused(preempt("two-1/train", &["long-1/train.1"])).contains("is already stopping")
    );
    env.finish("long-1/train.1", super::common::error());
    assert_eq!(env.state_of("long-1/train"), "queued");
    assert_eq!(env.task("long-1/train").errors, 0, "that was no try");
    env.release("long-1/train.1");
    assert!(!env.state.is_preemption_in_progress(&room), "it can have the room now");
    env.place("two-1/train", &["n1"]);
    assert!(env.state.preemption_reservations.is_empty());
}

#[test]
fn preemption_requires_queued_task_of_higher_priority() {
    let mut env = contended();
    env.submit(TWO);
    env.resolve();
    assert!(
        env.refused(preempt("two-2/train", &["long-1/train.1"]))
            .contains("priority class is not lower")
    );
    let refused = env.refused(preempt("two-1/report", &["long-1/train.1"]));
    assert_eq!(refused, "queued task `two-1/report` not found");
    env.place("two-1/train", &["n2"]);
    let refused = env.refused(preempt("two-1/train", &["long-1/train.1"]));
    assert_eq!(refused, "queued task `two-1/train` not found");
}
