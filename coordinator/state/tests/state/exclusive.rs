//! Tests that an exclusive task never has two attempts that might both be running (fault
//! F22).

use runyard_state::entity::Liveness;
use runyard_state::{Command, LoseAttempt, RemoveNode, WorkerStep};
use runyard_types::{Cause, Outcome};

use super::common::{TestEnv, attempt, node};

const MIGRATE: &str = r"
version: 1
name: db
stages:
  migrate: { run: 'true', exclusive: true, lease: 5m, retry: { max: 3, on: [error, failure] } }
";

fn running() -> TestEnv {
    let mut env = TestEnv::with_nodes(2, 1);
    env.finalize();
    env.submit(MIGRATE);
    env.resolve();
    env.place("db-1/migrate", &["n1"]);
    env.run_worker("db-1/migrate.1:0");
    env
}

fn lose() -> Command {
    let attempt = attempt("db-1/migrate.1");
    Command::LoseAttempt(LoseAttempt { attempt, reason: "its node is lost".into() })
}

fn remove(name: &str) -> Command {
    Command::RemoveNode(RemoveNode { node: node(name), force: true, principal: "ada".into() })
}

#[test]
fn exclusive_stage_is_rejected_before_cluster_finalize() {
    let mut env = TestEnv::with_nodes(1, 1);
    let submission = env.submission(MIGRATE);
    let refused = env.refused(Command::SubmitRun(Box::new(submission)));
    assert!(refused.contains("runyard cluster finalize"), "{refused}");
}

#[test]
fn f22_exclusive_stage_is_retried_only_after_lease_expires() {
    let mut env = running();
    env.lose_node("n1");
    let refused = env.refused(lose());
    assert!(
        refused.contains("a lease of 5m") && refused.contains("silent for only 2m"),
        "{refused}"
    );
    assert!(env.try_place("db-1/migrate", &["n2"]).is_err(), "it may live");
    env.pass(180_000);
    env.ok(lose());
    env.place("db-1/migrate", &["n2"]);
    assert_eq!(env.task("db-1/migrate").attempts.len(), 2);
    env.restart();
    env.check_replay();
}

#[test]
fn f22_returning_node_keeps_exclusive_attempt_and_resets_lease() {
    let mut env = running();
    env.lose_node("n1");
    env.pass(180_000);
    env.ok(lose());
    env.hello("n1", 2, 1);
    assert!(env.try_place("db-1/migrate", &["n2"]).is_err(), "it was kept");
    env.lose_node("n1");
    assert!(env.refused(lose()).contains("silent for only 2m"));
    assert!(env.try_place("db-1/migrate", &["n2"]).is_err(), "it may live");
}

#[test]
fn f22_unkillable_exclusive_worker_blocks_next_attempt() {
    let mut env = running();
    env.finish("db-1/migrate.1", Outcome::Ended { cause: Cause::Failure, reason: "1".into() });
    env.pass(600_000);
    let wedged = WorkerStep::Wedged { reason: "in the kernel".into() };
    env.step("db-1/migrate.1:0", wedged).expect("said");
    let refused = env.try_place("db-1/migrate", &["n2"]).unwrap_err().to_string();
    assert_eq!(refused, "attempt db-1/migrate.1 has not been released");
    env.lose_node("n1");
    assert!(env.try_place("db-1/migrate", &["n2"]).is_err(), "lost is not dead");
    env.refused(lose());
    env.pass(180_000);
    env.ok(lose());
    env.place("db-1/migrate", &["n2"]);
}

#[test]
fn f22_force_removal_is_rejected_while_node_may_run_exclusive_stage() {
    let mut env = running();
    assert!(env.refused(remove("n1")).contains("may still be running on node n1"));
    env.lose_node("n1");
    assert!(env.refused(remove("n1")).contains("the lease of 5m"));
    env.pass(180_000);
    env.ok(lose());
    env.ok(remove("n1"));
    env.pass(60_000);
    env.place("db-1/migrate", &["n2"]);
}

#[test]
fn f22_restored_cluster_waits_out_leases_of_unknown_exclusive_attempts() {
    let mut env = running();
    env.state.rebootstrap(None);
    env.hello("n1", 2, 1);
    env.hello("n2", 2, 1);
    // Another attempt may have been placed after the backup and may still be running.
    env.finish("db-1/migrate.1", Outcome::Ended { cause: Cause::Error, reason: "lost".into() });
    env.release("db-1/migrate.1");
    env.pass(200_000);
    assert!(env.try_place("db-1/migrate", &["n2"]).is_err(), "that one may live");
    env.pass(100_000);
    env.place("db-1/migrate", &["n2"]);
    assert_eq!(env.state.nodes[&node("n1")].liveness, Liveness::Ready);
}
