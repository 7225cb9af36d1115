//! Tests the requests that exceed `target-concurrency` while a revision can scale up.

use std::net::SocketAddr;

use futures::future::join_all;
use runyard_gateway::RouteRevision;
use runyard_types::DurationMs;

use crate::common::holding::{blocked, wait_for};
use crate::common::{Backend, Env, revision, route};

fn growing(addresses: &[SocketAddr]) -> RouteRevision {
    RouteRevision {
        autoscaled: true,
        is_past_startup: true,
        target_concurrency: 1,
        replicas_max: 4,
        ..revision(1, 1_000, addresses)
    }
}

#[tokio::test]
async fn burst_waits_for_a_new_replica_and_counts_as_concurrency() {
    let ((first, block), second) = (blocked("first").await, Backend::saying("second").await);
    let env = Env::serving_one(growing(&[first.address])).await;
    let requests: Vec<_> = (0..8).map(|_| env.begin()).collect();
    let report = env.until(1, "measured", |report| report.concurrency == 8).await;
    assert!(report.in_flight < 8, "{report:?}");

    env.gateway.set_routes(vec![route(1, vec![growing(&[first.address, second.address])])]);
    wait_for("the queue to empty", || first.count() + second.count() == 8).await;
    assert!(second.count() > 0);
    drop(block);
    assert!(join_all(requests).await.into_iter().all(|it| it.expect("no panic").status == 200));
}

#[tokio::test]
async fn no_request_is_refused_or_kept_waiting_if_no_replica_comes() {
    let changes: [fn(&mut RouteRevision); 6] = [
        |_| {},
        |spec| spec.replicas_max = 1,
        |spec| spec.lacks_capacity = true,
        |spec| spec.traffic.max_queue = Some(2),
        |spec| spec.traffic.queue_timeout = Some(DurationMs(0)),
        |spec| spec.traffic.queue_timeout = Some(DurationMs(20)),
    ];
    let check = async |change: fn(&mut RouteRevision)| {
        let (backend, block) = blocked("served").await;
        let mut spec = growing(&[backend.address]);
        change(&mut spec);
        let env = Env::serving_one(spec).await;

        let requests: Vec<_> = (0..4).map(|_| env.begin()).collect();
        let report = env.until(1, "forwarded", |it| it.in_flight + it.rejected == 4).await;
        assert_eq!(report.rejected, 0);
        drop(block);
        join_all(requests).await;
    };
    join_all(changes.map(check)).await;
}

#[tokio::test]
async fn max_concurrency_and_the_queue_timeout_still_apply() {
    let (backend, _block) = blocked("never").await;
    let mut spec = growing(&[backend.address]);
    (spec.traffic.max_concurrency, spec.traffic.queue_timeout) = (Some(2), Some(DurationMs(50)));
    let env = Env::serving_one(spec).await;

    let _requests: Vec<_> = (0..3).map(|_| env.begin()).collect();
    assert_eq!(env.until(1, "refused", |report| report.rejected == 1).await.in_flight, 2);
}
