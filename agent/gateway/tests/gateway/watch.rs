//! Tests `watch:` with real requests: its signals, the phases of a rollout, and alarms.

mod alarms;
mod blind_signals;
mod dead_revisions;
mod equal_revisions;
mod fields;
mod good_revisions;
mod rollouts;
mod websockets;

use std::time::Instant;

use runyard_gateway::{RevisionReport, Route};
use runyard_testkit::scaled_timeout;
use runyard_types::{FieldWatch, WatchSettings};

use crate::common::{Backend, Env, SOON, revision, route};

const CAT: &str = r#"{"label":"cat"}"#;
const DOG: &str = r#"{"label":"dog"}"#;

fn watch_field(path: &str) -> WatchSettings {
    let field = FieldWatch { path: path.into(), tolerance_permille: FieldWatch::TOLERANCE_DEFAULT };
    WatchSettings { fields: vec![field], ..WatchSettings::default() }
}

/// Returns a route with one revision, whose baseline is the revision before it.
fn alone(number: u32, backend: &Backend, watch: WatchSettings) -> Route {
    let mut only = revision(number, 1_000, &[backend.address]);
    (only.watch, only.baseline_revision) = (watch, number - 1);
    route(number, vec![only])
}

/// Returns a route in which only the new revision has watch settings.
fn canary(old: &Backend, new: &Backend, weight: u32, watch: WatchSettings) -> Route {
    let mut candidate = alone(2, new, watch).revisions.remove(0);
    candidate.weight_permille = weight;
    route(1, vec![revision(1, 1_000 - weight, &[old.address]), candidate])
}

async fn apply(env: &Env, route: &Route) {
    env.gateway.set_routes(vec![route.clone()]);
    for revision in &route.revisions {
        env.until_ready(revision.number).await;
    }
}

async fn start(route: &Route) -> Env {
    let env = Env::start().await;
    apply(&env, route).await;
    env
}

/// Restarts the gateway, after replacing its baselines with `contents` if given.
async fn restart(env: Env, contents: Option<&str>) -> Env {
    let Env { gateway, folder, .. } = env;
    gateway.shutdown(SOON).await;
    if let Some(contents) = contents {
        fs_err::write(folder.path().join("gateway/baselines.json"), contents).expect("a file");
    }
    Env::start_in(folder).await
}

async fn send(env: &Env, requests: u32) {
    for _ in 0..requests {
        assert_eq!(env.post("/digits/", "{}").await.status, 200);
    }
}

/// Repeats `request` until the revision is rolled back or has an alarm.
async fn until_crossed(env: &Env, number: u32, mut request: impl AsyncFnMut()) -> RevisionReport {
    let start = Instant::now();
    loop {
        let report = env.report(number);
        if report.rolled_back || !report.alarm.is_empty() {
            return report;
        }
        assert!(start.elapsed() < scaled_timeout(SOON), "no test crossed: {report:?}");
        request().await;
    }
}

async fn send_until_crossed(env: &Env, number: u32) -> RevisionReport {
    until_crossed(env, number, async || send(env, 1).await).await
}
