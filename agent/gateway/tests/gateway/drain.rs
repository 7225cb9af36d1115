//! Tests the list of replicas in use, by which the leader decides when to stop them.

use std::cell::Cell;

use runyard_gateway::Route;

use crate::common::holding::{blocked, wait_for};
use crate::common::{Backend, Env, revision, route};

#[tokio::test]
async fn replica_is_in_use_until_its_last_request_ends_however_it_left() {
    let scaled_down = vec![route(1, vec![revision(1, 1_000, &[])])];
    let replaced = vec![route(2, vec![revision(2, 1_000, &[])])];
    for routes in [scaled_down, replaced, Vec::new()] {
        let (backend, block) = blocked("served").await;
        let env = Env::serving_one(revision(1, 1_000, &[backend.address])).await;
        let request = env.begin_on(1).await;
        env.gateway.set_routes(routes);
        assert!(env.uses(&backend));
        env.until_signalled(|| drop(block), || !env.uses(&backend)).await;
        assert_eq!(request.await.expect("no panic").body, "served");
    }
}

#[tokio::test]
async fn drain_timeout_releases_a_replica_with_a_stuck_request() {
    let (backend, _block) = blocked("never").await;
    let revisions = vec![revision(1, 1_000, &[backend.address])];
    let env = Env::serving(vec![Route { drain_timeout_ms: 100, ..route(1, revisions) }]).await;
    let _request = env.begin_on(1).await;
    env.until_signalled(|| env.gateway.set_routes(Vec::new()), || !env.uses(&backend)).await;
}

#[tokio::test]
async fn no_request_fails_if_replicas_are_killed_as_soon_as_they_are_unused() {
    kill_unused_replicas(15).await;
}

#[tokio::test]
#[ignore = "long: a hundred rollbacks under load"]
async fn no_request_fails_in_a_hundred_rollbacks() {
    kill_unused_replicas(100).await;
}

async fn kill_unused_replicas(rollbacks: u32) {
    let stable = Backend::saying("old").await;
    let alone = revision(1, 1_000, &[stable.address]);
    let (env, is_done) = (Env::serving_one(alone.clone()).await, Cell::new(false));
    let clients = (0..8).map(|_| async {
        while !is_done.get() {
            let answer = env.post("/digits/predict", "{}").await;
            assert_eq!(answer.status, 200, "{}", answer.body);
        }
    });
    let cycles = async {
        for number in 2..2 + rollbacks {
            let new = Backend::saying("new").await;
            let both =
                vec![revision(1, 0, &[stable.address]), revision(number, 1_000, &[new.address])];
            env.gateway.set_routes(vec![route(1, both)]);
            wait_for("the new revision serves", || new.count() >= 8).await;
            let roll_back = || env.gateway.set_routes(vec![route(1, vec![alone.clone()])]);
            env.until_signalled(roll_back, || !env.uses(&new)).await;
            new.kill();
        }
        is_done.set(true);
    };
    tokio::join!(futures::future::join_all(clients), cycles);
}
