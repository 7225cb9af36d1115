//! Tests nodes and join tokens.

use runyard_state::entity::{Eligibility, JoinBinding, Liveness, NodeReachability, TokenKind};
use runyard_state::{
    BindToken, Command, CommandError, CreateToken, JoinNode, NodeHello, RaiseTokenAlarm,
    RemoveNode, RevokeToken, SetDevices, SetEligibility, SetHealth, SetLiveness, SetOrphans,
    SetUnreachableNodes, StopOrphan,
};
use runyard_types::{ByteSize, CpuMilli, Digest, DurationMs, Outcome, POOL_LABEL, TimestampMs};

use super::common::{TestEnv, hello, node, worker};
use super::pipelines::{GANG, TWO};

fn token(id: &str, kind: TokenKind) -> Command {
    Command::CreateToken(CreateToken {
        id: id.into(),
        kind,
        name: String::new(),
        hash: Digest::of(id.as_bytes()),
        ttl: Some(DurationMs(60_000)),
        principal: "ops".into(),
    })
}

fn join(name: &str, token: &str, secret: &str) -> Command {
    Command::JoinNode(JoinNode {
        name: node(name),
        fingerprint: Digest::of(b"key"),
        token: token.into(),
        secret_hash: Digest::of(secret.as_bytes()),
    })
}

#[test]
fn join_token_is_single_use() {
    let mut env = TestEnv::new();
    env.ok(token("t1", TokenKind::AgentJoin));
    env.ok(token("user", TokenKind::User));
    for (id, secret) in [("t1", "wrong"), ("t9", "t9"), ("user", "user")] {
        let refusal = env.refusal(join("n1", id, secret));
        assert!(matches!(refusal, CommandError::Denied { .. }), "{refusal}");
    }
    env.ok(join("n1", "t1", "t1"));
    assert!(matches!(env.refusal(join("n2", "t1", "t1")), CommandError::Denied { .. }));
    env.ok(token("t2", TokenKind::AgentJoin));
    let taken = env.refused(join("n1", "t2", "t2"));
    assert!(taken.contains("node `n1` already exists"), "{taken}");
    env.ok(join("n2", "t2", "t2"));
    assert_eq!(env.refused(token("t2", TokenKind::User)), "token `t2` already exists");
}

#[test]
fn expired_and_revoked_join_tokens_are_rejected() {
    let mut env = TestEnv::new();
    env.ok(token("old", TokenKind::AgentJoin));
    env.pass(60_000);
    assert!(matches!(env.refusal(join("n1", "old", "old")), CommandError::Denied { .. }));
    env.ok(token("gone", TokenKind::AgentJoin));
    let revoke =
        |id: &str| Command::RevokeToken(RevokeToken { id: id.into(), principal: "ops".into() });
    env.ok(revoke("gone"));
    env.ok(revoke("gone"));
    assert!(matches!(env.refusal(join("n1", "gone", "gone")), CommandError::Denied { .. }));
    assert_eq!(env.refused(revoke("none")), "token `none` not found");
}

#[test]
fn revoking_a_pool_token_revokes_the_join_tokens_of_that_pool_and_a_restore_keeps_the_other() {
    let mut env = TestEnv::new();
    env.finalize();
    for pool in ["a", "b"] {
        let Command::CreateToken(create) = token(pool, TokenKind::Pool) else { unreachable!() };
        env.ok(Command::CreateToken(CreateToken { name: pool.into(), ..create }));
        let id = format!("join-{pool}");
        env.ok(token(&id, TokenKind::AgentJoin));
        let labels = [(POOL_LABEL.to_owned(), pool.to_owned())].into();
        let binding = JoinBinding { labels, ..JoinBinding::default() };
        env.ok(Command::BindToken(BindToken { id, binding }));
    }

    env.ok(Command::RevokeToken(RevokeToken { id: "a".into(), principal: "ops".into() }));
    assert!(matches!(env.refusal(join("n1", "join-a", "join-a")), CommandError::Denied { .. }));
    env.ok(join("n2", "join-b", "join-b"));

    env.state.rebootstrap(None);
    assert!(env.state.tokens.get("b").is_some_and(|token| !token.revoked));
}

#[test]
fn a18_token_alarm_requires_correct_secret_of_no_longer_valid_token() {
    let mut env = TestEnv::new();
    let alarm = |id: &str, secret: &str, asked: Option<&str>| {
        Command::RaiseTokenAlarm(RaiseTokenAlarm {
            id: id.into(),
            secret_hash: Digest::of(secret.as_bytes()),
            requested_name: asked.map(node),
            address: "10.0.0.7".into(),
            times: 3,
        })
    };
    for id in ["used", "late", "gone"] {
        env.ok(token(id, TokenKind::AgentJoin));
    }
    env.ok(token("user", TokenKind::User));
    assert_eq!(env.refused(alarm("used", "used", Some("n2"))), "join token `used` is still valid");
    env.ok(join("n1", "used", "used"));
    env.ok(Command::RevokeToken(RevokeToken { id: "gone".into(), principal: "ops".into() }));
    env.pass(60_000);
    for (id, secret) in [("used", "guess"), ("none", "none"), ("user", "user")] {
        assert_eq!(
            env.refused(alarm(id, secret, Some("n2"))),
            format!("join token `{id}` not found")
        );
    }
    let before = env.state.events.size();
    env.ok(alarm("used", "used", Some("n2")));
    env.ok(alarm("gone", "gone", None));
    env.ok(alarm("late", "late", None));
    let told: Vec<String> = env
        .state
        .events
        .values()
        .skip(before)
        .map(|event| format!("{}: {}", event.kind.subject(), event.kind.message()))
        .collect();
    assert_eq!(
        told,
        [
            "used: used token presented by 10.0.0.7 (3 times) to join as node n2; it was first used by node n1",
            "gone: revoked token presented by 10.0.0.7 (3 times) to join as a coordinator",
            "late: expired token presented by 10.0.0.7 (3 times) to join as a coordinator",
        ]
    );
}

#[test]
fn an_older_session_is_refused() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.hello("n1", 7, 1);
    let refused = env.refused(Command::NodeHello(Box::new(hello("n1", 6, 1))));
    assert_eq!(refused, "session 6 of node n1 is older than 7");
    let refused = env.refused(Command::NodeHello(Box::new(hello("n9", 1, 1))));
    assert_eq!(refused, "node `n9` not found");
}

#[test]
fn unready_or_ineligible_node_rejects_placement() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    env.resolve();
    for (liveness, word) in [
        (Liveness::Joined, "joined"),
        (Liveness::Unreachable, "unreachable"),
        (Liveness::Lost, "lost"),
    ] {
        env.liveness("n1", liveness);
        let refused = env.try_place("two-1/train", &["n1"]).unwrap_err().to_string();
        assert_eq!(refused, format!("node n1 is {word}"));
    }
    env.liveness("n1", Liveness::Ready);
    let set = |eligibility| {
        Command::SetEligibility(SetEligibility {
            node: node("n1"),
            eligibility,
            reason: "fans".into(),
            principal: "ops".into(),
        })
    };
    for (eligibility, word) in
        [(Eligibility::Cordoned, "cordoned"), (Eligibility::Draining, "draining")]
    {
        env.ok(set(eligibility));
        let refused = env.try_place("two-1/train", &["n1"]).unwrap_err().to_string();
        assert_eq!(refused, format!("node n1 is {word}"));
    }
    env.ok(set(Eligibility::Open));
    env.place("two-1/train", &["n1"]);
    let unknown = SetLiveness { node: node("n9"), liveness: Liveness::Lost };
    assert_eq!(env.refused(Command::SetLiveness(unknown)), "node `n9` not found");
}

#[test]
fn only_a_silent_node_whose_job_has_ended_is_gone() {
    let (past, future) = (Some(TimestampMs(1)), Some(TimestampMs(u64::MAX)));
    for (ends_at, is_slurm_job, is_leaving, is_gone) in [
        (past, false, false, true),
        (future, false, true, true),
        (None, true, true, true),
        (future, true, false, false),
        (None, false, true, false),
    ] {
        let mut env = TestEnv::with_nodes(1, 1);
        env.finalize();
        let labels = is_slurm_job.then(|| ("slurm-job".into(), "7".into())).into_iter().collect();
        let greeting = NodeHello { ends_at, labels, session_counter: 9, ..hello("n1", 1, 1) };
        let shown =
            |env: &TestEnv| env.state.nodes[&node("n1")].shown_liveness(env.state.clock.wall);
        let lose = Command::SetLiveness(SetLiveness { node: node("n1"), liveness: Liveness::Lost });

        env.ok(Command::NodeHello(Box::new(greeting.clone())));
        env.ok(Command::SetHealth(SetHealth {
            node: node("n1"),
            health_problem: None,
            is_leaving,
        }));
        assert_eq!(shown(&env), "ready");
        env.ok(lose.clone());
        assert_eq!(shown(&env), if is_gone { "gone" } else { "lost" });

        // The host's next job can be lost again.
        env.ok(Command::NodeHello(Box::new(NodeHello { ends_at: future, ..greeting })));
        env.ok(lose);
        assert_eq!(shown(&env), "lost");
    }
}

/// The agent reports health, which changes independently of the eligibility that an operator sets.
#[test]
fn f34_unhealthy_node_rejects_placement_until_it_recovers() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    env.resolve();
    let say = |trouble: Option<&str>| {
        let trouble = trouble.map(ToOwned::to_owned);
        Command::SetHealth(SetHealth {
            node: node("n1"),
            health_problem: trouble,
            is_leaving: false,
        })
    };
    env.ok(say(Some("its disk is full")));
    let refused = env.try_place("two-1/train", &["n1"]).unwrap_err().to_string();
    assert_eq!(refused, "node n1 is not accepting new work: its disk is full");
    let told = env.state.events.size();
    env.ok(say(Some("its disk is full: less yet")));
    assert_eq!(env.state.events.size(), told, "said once");
    env.ok(Command::SetEligibility(SetEligibility {
        node: node("n1"),
        eligibility: Eligibility::Cordoned,
        reason: "fans".into(),
        principal: "ops".into(),
    }));
    env.ok(say(None));
    let refused = env.try_place("two-1/train", &["n1"]).unwrap_err().to_string();
    assert_eq!(refused, "node n1 is cordoned", "the operator's word stands");
    // A new session reports the full health status.
    let unwell = NodeHello { health_problem: Some("its disk is full".into()), ..hello("n1", 2, 1) };
    env.ok(Command::NodeHello(Box::new(unwell)));
    assert!(!env.state.nodes[&node("n1")].accepts_new_work());
    assert_eq!(env.state.nodes[&node("n1")].health_problem.as_deref(), Some("its disk is full"));
}

#[test]
fn node_unreachability_is_tracked_per_network_and_emits_one_event() {
    let mut env = TestEnv::with_nodes(1, 1);
    let say = |apart: &[(&str, &str)]| {
        let apart = apart.iter().map(|(network, why)| ((*network).into(), (*why).into())).collect();
        Command::SetApart(SetUnreachableNodes { node: node("n1"), gang_exclusions: apart })
    };
    let old = env.refused(say(&[("", "n2 can't reach it")]));
    assert!(old.contains("cluster finalize"), "an older coordinator could not follow: {old}");
    env.finalize();
    let told = env.state.events.size();
    env.ok(say(&[("", "n2 can't reach it")]));
    env.ok(say(&[("", "n3 can't reach it")]));
    assert_eq!(env.state.events.size(), told + 1, "said once");
    let message = |env: &TestEnv| env.state.events.last().expect("an event").1.kind.message();
    assert_eq!(message(&env), "is excluded from gangs: n2 can't reach it");

    let networks = [("ib0".to_owned(), "10.0.0.1".to_owned())].into();
    let reach = NodeReachability { networks, nat_address: None };
    env.ok(Command::NodeHello(Box::new(NodeHello { reachability: reach, ..hello("n1", 2, 1) })));
    let of = |env: &TestEnv, network| {
        env.state.nodes[&node("n1")].gang_unreachable_reason(network).cloned()
    };
    assert_eq!(of(&env, Some("lab")), of(&env, None), "it is used by the node's address");
    assert!(of(&env, None).is_some() && of(&env, Some("ib0")).is_none(), "ib0 has its own");

    // A gang that names no network uses the agent's.
    let reachability = env.state.nodes[&node("n1")].reachability.clone();
    let on_ib0 = NodeHello { reachability, networks: vec!["ib0".into()], ..hello("n1", 3, 1) };
    env.ok(Command::NodeHello(Box::new(on_ib0)));
    assert_eq!(of(&env, None), None);
    env.ok(say(&[("ib0", "n2 can't reach it")]));
    assert!(of(&env, None).is_some());
    env.ok(say(&[]));
    assert_eq!(message(&env), "can reach other nodes and join gangs again");
}

#[test]
fn f37_unhealthy_device_is_not_allocated_until_it_recovers() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    env.resolve();
    let say = |ill: Option<&str>, busy: Option<&str>| {
        let mut devices = hello("n1", 1, 1).devices;
        devices[0].unhealthy = ill.map(ToOwned::to_owned);
        devices[0].occupied_by = busy.map(ToOwned::to_owned);
        Command::SetDevices(SetDevices { node: node("n1"), devices })
    };
    let old = env.refused(say(Some("XID 79"), None));
    assert!(old.contains("cluster finalize"), "an older coordinator could not follow: {old}");
    env.finalize();
    env.ok(say(Some("XID 79"), None));
    let message = |env: &TestEnv| env.state.events.last().expect("an event").1.kind.message();
    assert_eq!(message(&env), "device GPU-n1-0 is unavailable: XID 79");
    let refused = env.try_place("two-1/train", &["n1"]).unwrap_err().to_string();
    assert_eq!(refused, "device n1/GPU-n1-0 is unhealthy: XID 79");
    let told = env.state.events.size();
    env.ok(say(Some("XID 79; reset it"), None));
    assert_eq!(env.state.events.size(), told, "said once");

    env.ok(say(None, Some("pid 7, ann")));
    assert_eq!(message(&env), "device GPU-n1-0 is healthy and available again");
    let refused = env.try_place("two-1/train", &["n1"]).unwrap_err().to_string();
    assert_eq!(refused, "device n1/GPU-n1-0 is busy (pid 7, ann)");
    env.ok(say(None, None));
    env.place("two-1/train", &["n1"]);
}

#[test]
fn f37_warning_on_schedulable_device_emits_event_when_it_changes() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    let say = |ill: Option<&str>, sign: Option<&str>| {
        let mut devices = hello("n1", 1, 1).devices;
        devices[0].unhealthy = ill.map(ToOwned::to_owned);
        devices[0].warning = sign.map(ToOwned::to_owned);
        Command::SetDevices(SetDevices { node: node("n1"), devices })
    };
    let mut told = |ill, sign| {
        let before = env.state.events.size();
        env.ok(say(ill, sign));
        let new = env.state.events.size() - before;
        let last = env.state.events.last().expect("an event").1.kind.message();
        (new, last.strip_prefix("device GPU-n1-0 ").expect("of the device").to_owned())
    };
    assert_eq!(told(None, Some("XID 63")), (1, "has a warning: XID 63".into()));
    assert_eq!(told(None, Some("XID 63")).0, 0, "said once");
    assert_eq!(told(None, Some("XID 94")), (1, "has a warning: XID 94".into()));
    assert_eq!(told(Some("XID 79"), None), (1, "is unavailable: XID 79".into()));
    assert_eq!(told(None, None), (1, "is healthy and available again".into()));
    assert_eq!(told(None, Some("XID 94")).0, 1);
    assert_eq!(told(None, None), (1, "no longer has a warning".into()));
}

#[test]
fn capacity_is_never_exceeded() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    env.submit(TWO);
    env.resolve();
    env.place("two-1/train", &["n1"]);
    let refused = env.try_place("two-2/train", &["n1"]).unwrap_err().to_string();
    assert_eq!(refused, "two-2/train needs 1 devices");
    let small = NodeHello { cpu: CpuMilli(500), ..hello("n1", 2, 1) };
    env.ok(Command::NodeHello(Box::new(small)));
    env.release("two-1/train.1");
    let refused = env.try_place("two-2/train", &["n1"]).unwrap_err().to_string();
    assert_eq!(refused, "node n1 has insufficient free CPU");
    let mut sick = NodeHello { memory: ByteSize(1), ..hello("n1", 3, 1) };
    sick.devices[0].unhealthy = Some("Xid 79".into());
    env.ok(Command::NodeHello(Box::new(sick)));
    let refused = env.try_place("two-2/train", &["n1"]).unwrap_err().to_string();
    assert_eq!(refused, "device n1/GPU-n1-0 is unhealthy: Xid 79");
}

fn orphans(env: &mut TestEnv, keys: &[&str]) {
    let orphans = keys.iter().map(|key| worker(key)).collect();
    env.ok(Command::SetOrphans(SetOrphans { node: node("n1"), orphans }));
}

fn stop_orphan(key: &str) -> Command {
    Command::StopOrphan(StopOrphan {
        node: node("n1"),
        worker: worker(key),
        reason: "of the old group".into(),
        principal: "ops".into(),
    })
}

#[test]
fn f28_orphaned_workers_remain_until_operator_stops_them() {
    let mut env = TestEnv::with_nodes(1, 1);
    orphans(&mut env, &["old-3/train.1:0", "old-4/train.1:0"]);
    let messages = |env: &TestEnv| {
        let last = env.state.events.last().expect("an event").1;
        (last.kind.name(), last.kind.message())
    };
    let (name, message) = messages(&env);
    assert_eq!(name, "node.orphans");
    assert!(message.starts_with("has 2 orphaned worker(s)"), "{message}");
    let count = env.state.events.size();
    orphans(&mut env, &["old-4/train.1:0", "old-3/train.1:0"]);
    assert_eq!(env.state.events.size(), count, "said once");

    let refused = env.refused(stop_orphan("old-5/train.1:0"));
    assert_eq!(refused, "orphan `old-5/train.1:0 of node n1` not found");
    env.ok(stop_orphan("old-3/train.1:0"));
    env.ok(stop_orphan("old-3/train.1:0"));
    // Later orphan lists preserve the stop request until the worker is gone.
    orphans(&mut env, &["old-3/train.1:0"]);
    let stop = env.state.nodes[&node("n1")].orphans[&worker("old-3/train.1:0")].clone();
    assert_eq!(stop.expect("asked to stop").reason, "stopped by ops: of the old group");
    orphans(&mut env, &[]);
    assert!(env.state.nodes[&node("n1")].orphans.is_empty());
    assert_eq!(messages(&env).1, "no longer has orphaned workers");
}

#[test]
fn a_worker_that_the_state_knows_is_no_orphan() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    env.resolve();
    env.place("two-1/train", &["n1"]);
    orphans(&mut env, &["two-1/train.1:0"]);
    assert!(env.state.nodes[&node("n1")].orphans.is_empty());
    // A worker that the state has released but the agent still reports is an orphan.
    env.release("two-1/train.1");
    orphans(&mut env, &["two-1/train.1:0"]);
    assert_eq!(env.state.nodes[&node("n1")].orphans.len(), 1);
}

fn remove(name: &str, force: bool) -> Command {
    Command::RemoveNode(RemoveNode { node: node(name), force, principal: "ops".into() })
}

#[test]
fn a_node_is_removed_when_it_is_lost_and_empty() {
    let mut env = TestEnv::with_nodes(2, 1);
    let refused = env.refused(remove("n1", false));
    assert!(refused.contains("node n1 is ready: stop its agent"), "{refused}");
    env.submit(TWO);
    env.resolve();
    env.place("two-1/train", &["n1"]);
    env.lose_node("n1");
    let refused = env.refused(remove("n1", false));
    assert!(refused.contains("has 1 workers") && refused.contains("two-1/train.1:0"), "{refused}");
    env.lose_node("n2");
    env.ok(remove("n2", false));
    assert!(!env.state.nodes.contains_key(&node("n2")));
    assert_eq!(env.refused(remove("n2", true)), "node `n2` not found");
    let refused = env.refused(Command::NodeHello(Box::new(hello("n2", 9, 1))));
    assert_eq!(refused, "node `n2` not found");
    // The node's name can be reused.
    env.ok(token("again", TokenKind::AgentJoin));
    env.ok(join("n2", "again", "again"));
}

#[test]
fn removed_nodes_tasks_are_retried_elsewhere() {
    let mut env = TestEnv::with_nodes(2, 1);
    env.submit(TWO);
    env.resolve();
    env.place("two-1/train", &["n1"]);
    env.run_worker("two-1/train.1:0");
    env.ok(remove("n1", true));
    assert_eq!(env.state_of("two-1/train"), "queued");
    let ended = env.task("two-1/train").attempts[0].clone();
    let Some(Outcome::Ended { reason, .. }) = &ended.outcome else { panic!("{ended:?}") };
    assert_eq!(reason, "node n1 was removed by ops");
    assert!(ended.is_released() && !ended.workers[0].log.complete, "the leader ends its log");
    env.close_logs("two-1/train.1");
    env.pass(60_000);
    env.work("two-1/train", &["n2"], Outcome::Succeeded);
    env.resolve();
    env.work("two-1/report", &["n2"], Outcome::Succeeded);
    env.assert_settled();
}

#[test]
fn node_removal_stops_gang_but_surviving_workers_keep_their_devices() {
    let mut env = TestEnv::with_nodes(3, 2);
    env.submit(GANG);
    env.resolve();
    env.place("gang-1/train", &["n1", "n2"]);
    env.ok(remove("n2", true));
    assert_eq!(env.state_of("gang-1/train"), "queued");
    let (attempt, rest) = env.state.worker(&worker("gang-1/train.1:0")).expect("a worker");
    assert!(attempt.stop.is_some(), "the rest is asked to end");
    assert_eq!(rest.devices.len(), 2);
    assert_eq!(env.state.nodes[&node("n1")].used.devices.len(), 2);
    env.pass(60_000);
    let refused = env.try_place("gang-1/train", &["n1", "n3"]).unwrap_err().to_string();
    assert_eq!(refused, "attempt gang-1/train.1 has not been released");
}
