//! Tests traffic shares, error monitors and rollbacks without the network.

use super::*;
use crate::admission::{RevisionSelection, admit};
use crate::outcome::RequestEnding;
use crate::route::{Replica, RouteRevision};
use crate::watch::{RequestEnd, RequestProfile};
use futures::FutureExt as _;
use runyard_types::TaskKey;

fn deployment(seed: u64, folder: &std::path::Path) -> Arc<Deployment> {
    let options = GatewayOptions::new(([127, 0, 0, 1], 0).into(), folder.into());
    let shared = Arc::new(GatewayContext::open(&options, seed).expect("an empty folder"));
    let project = ProjectName::default_project();
    let name = DeploymentName::new("digits").expect("a name");
    Arc::new(Deployment::new(project, name, shared))
}

fn route(canary: u32) -> Route {
    let project = ProjectName::default_project();
    let revision = |number, weight_permille| RouteRevision {
        number,
        weight_permille,
        replicas: vec![Replica {
            task: TaskKey::parse(&project, &format!("digits@{number}/replica[0]")).expect("a key"),
            address: format!("127.0.0.1:{number}"),
            path: Default::default(),
            attempt: 1,
        }],
        baseline_revision: number - 1,
        ..RouteRevision::default()
    };
    Route {
        project: project.clone(),
        deployment: DeploymentName::new("digits").expect("a name"),
        revisions: vec![revision(1, 1_000 - canary), revision(2, canary)],
        rolled_back_through: 0,
        fallback_revision: 1,
        drain_timeout_ms: 0,
        requires_key: false,
        is_open_on_loopback: false,
        labels_require_key: false,
        keys_disabled_index: 0,
        generation: 1,
        keys: Vec::new(),
        hosts: Vec::new(),
        gateway_count: 1,
        needs_project: false,
        is_grpc_default: false,
        reserved_names: Vec::new(),
        adapters: Vec::new(),
        capture: None,
    }
}

/// Runs up to `n` requests through everything but the network. Returns the index of the request
/// that triggered a rollback, if any.
fn serve(deployment: &Arc<Deployment>, n: u64, fails: impl Fn(u32, u64) -> bool) -> Option<u64> {
    // Independent of the generator that picks revisions, and seeded differently for each
    // deployment.
    let chance = AtomicRng::new(deployment.gateway_context.rng.next());
    let (request, ()) = http::Request::new(()).into_parts();
    (0..n).find(|_| {
        let admitted =
            admit(deployment, &request, RevisionSelection::Weighted { user: None }, None, &[]);
        let attempt = admitted.now_or_never().expect("no wait").expect("a slot");
        let is_error = fails(attempt.revision.number, chance.next());
        attempt.finish(if is_error { RequestEnding::ServerError } else { RequestEnding::Success });
        deployment.lock().latch.is_some()
    })
}

fn ready(seed: u64, folder: &std::path::Path, canary: u32) -> Arc<Deployment> {
    let deployment = deployment(seed, folder);
    for (_, replica) in deployment.update(Some(&route(canary))) {
        replica.set_ready();
    }
    deployment.on_readiness_changed();
    deployment
}

#[test]
fn canary_share_of_20000_requests_is_within_binomial_bounds() {
    let folder = tempfile::tempdir().expect("a folder");
    let deployment = ready(7, folder.path(), 200);
    assert_eq!(serve(&deployment, 20_000, |_, _| false), None);
    let canary = deployment.reports()[1].requests as f64;
    let band = 3.29 * (20_000.0_f64 * 0.2 * 0.8).sqrt();
    assert!((canary - 4_000.0).abs() <= band, "{canary} of 20000");
}

#[test]
fn equal_revisions_are_not_rolled_back() {
    let folder = tempfile::tempdir().expect("a folder");
    // Both revisions fail one request in twenty.
    let rolled_back = (0..40)
        .filter(|&seed| {
            let deployment = ready(seed, folder.path(), 200);
            serve(&deployment, 5_000, |_, chance| chance % 20 == 0).is_some()
        })
        .count();
    // At alpha 0.01, more than three false alarms in forty occur for one in 1,200 choices of seeds.
    assert!(rolled_back <= 3, "{rolled_back} of 40");
}

#[test]
fn a_worse_canary_is_rolled_back_soon() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut needed: Vec<u64> = (0..41)
        .map(|seed| {
            let deployment = ready(seed, folder.path(), 100);
            let fails = |number, chance: u64| chance % 200 < if number == 2 { 10 } else { 1 };
            serve(&deployment, 100_000, fails).expect("it is found")
        })
        .collect();
    needed.sort_unstable();
    // With 5% errors against 0.5% and 10% of the traffic, the median is at most five seconds at 200
    // requests per second.
    assert!(needed[20] <= 1_000, "median {}", needed[20]);
}

#[tokio::test]
async fn reported_latency_includes_the_wait_for_a_replica_and_the_watch_does_not() {
    let folder = tempfile::tempdir().expect("a folder");
    let (deployment, mut route) = (deployment(1, folder.path()), route(0));
    (route.revisions[0].autoscaled, route.revisions[0].is_past_startup) = (true, true);
    let replicas = deployment.update(Some(&route));
    let (request, ()) = http::Request::new(()).into_parts();
    let selection = RevisionSelection::Weighted { user: None };
    let mut admitted = Box::pin(admit(&deployment, &request, selection, None, &[]));
    assert!((&mut admitted).now_or_never().is_none());

    let ready_at = Instant::now();
    replicas[0].1.set_ready();
    let attempt = admitted.await.expect("a slot");
    assert!(attempt.arrived < ready_at && ready_at <= attempt.started);
}

/// A subscriber that counts logged warnings.
#[derive(Clone, Default)]
struct WarningCounter(Arc<std::sync::atomic::AtomicU64>);

impl tracing::Subscriber for WarningCounter {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() == tracing::Level::WARN
    }
    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }
    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn event(&self, _: &tracing::Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}

#[test]
fn alarm_without_rollback_target_is_raised_once_and_superseded_by_an_outage() {
    let folder = tempfile::tempdir().expect("a folder");
    let deployment = deployment(5, folder.path());
    let mut alone = route(1_000);
    alone.fallback_revision = 2;
    alone.revisions.remove(0);
    for (_, replica) in deployment.update(Some(&alone)) {
        replica.set_ready();
    }
    deployment.on_readiness_changed();
    let start = Instant::now();
    let fail_every_minute = |minutes: std::ops::Range<u64>| {
        let warnings = WarningCounter::default();
        let _guard = tracing::subscriber::set_default(warnings.clone());
        for at in minutes.map(|minute| start + Duration::from_secs(60 * minute)) {
            let ticket = RoutingTicket::new(2, &deployment.traffic_split().shares, None);
            let (profile, replica) = (RequestProfile::default(), &alone.revisions[0].replicas[0]);
            let observation = deployment.watch.begin_observation(ticket, profile, replica, at);
            let ending = RequestEnding::ServerError;
            deployment.observe(
                observation,
                RequestEnd { ending, replica, is_replica_reachable: true, at },
            );
        }
        (warnings.0.load(Ordering::Relaxed), deployment.reports()[0].fails_nearly_all)
    };
    assert_eq!(fail_every_minute(0..15), (1, false));
    assert_eq!(fail_every_minute(15..100), (1, true));

    // Once a rollback target exists, the rollback still happens.
    let mut warm = route(1_000);
    warm.fallback_revision = 1;
    for (_, replica) in deployment.update(Some(&warm)) {
        replica.set_ready();
    }
    deployment.on_readiness_changed();
    assert_eq!(serve(&deployment, 10, |number, _| number == 2), Some(0));
}

#[test]
fn rollback_applies_before_persisting_and_is_reported_after() {
    let folder = tempfile::tempdir().expect("a folder");
    let deployment = ready(3, folder.path(), 500);
    serve(&deployment, 10_000, |number, _| number == 2).expect("it is found");
    assert_eq!(deployment.traffic_split().shares.share_of(1), 1.0);
    assert!(!deployment.reports()[1].rolled_back);
    deployment.gateway_context.latches.write().expect("room on the disk");
    let report = &deployment.reports()[1];
    assert!(report.rolled_back && report.affected_requests == report.errors, "{report:?}");
}
