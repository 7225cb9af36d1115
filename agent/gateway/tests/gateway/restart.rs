//! Tests what a restarted gateway serves without a coordinator, and its own health path.

use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::Full;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use runyard_gateway::{GatewayOptions, ListenerSlot, Route, RouteKey, remove_stored_routes};
use runyard_testkit::within;
use runyard_transport::task;
use runyard_types::Digest;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use crate::common::holding::{blocked, wait_for};
use crate::common::{Backend, Env, SOON, revision, route, with_status};

const KEY: [(&str, &str); 1] = [("x-api-key", "web-secret")];
const FILE: &str = "gateway/routes.json";

async fn start(folder: TempDir, boot_id: &str) -> Env {
    Env::start_with(folder, |options| GatewayOptions { boot_id: boot_id.into(), ..options }).await
}

async fn stop(env: Env) -> TempDir {
    env.gateway.shutdown(SOON).await;
    env.folder
}

/// Returns a route with a key and one warm-up request.
fn guarded(backend: &Backend) -> Route {
    let mut spec = revision(1, 1_000, &[backend.address]);
    spec.readiness_probe.warm_up = br#"{"path": "/warm"}"#.to_vec();
    let key = RouteKey {
        name: "web".into(),
        digest: Digest::of(b"web-secret"),
        rate: None,
        covers_project: false,
    };
    Route { requires_key: true, keys: vec![key], ..route(1, vec![spec]) }
}

async fn start_serving(route: Route) -> Env {
    let env = start(tempfile::tempdir().expect("a folder"), "boot").await;
    env.gateway.set_routes(vec![route]);
    env.until_ready(1).await;
    env
}

#[tokio::test]
async fn first_request_after_a_crash_is_served_with_keys_and_without_a_warm_up() {
    let backend = Backend::saying("hello").await;
    let Env { gateway, folder, .. } = start_serving(guarded(&backend)).await;
    let path = folder.path().join(FILE);
    let is_stored = || fs_err::read_to_string(&path).is_ok_and(|text| text.contains("\"warm\":[{"));
    wait_for("the file", is_stored).await;
    assert_eq!(path.metadata().expect("a file").permissions().mode() & 0o777, 0o600);

    let env = start(folder, "boot").await;
    drop(gateway);
    assert_eq!(env.get_with("/digits/", &KEY).await.body, "hello");
    assert_eq!(env.get("/digits/").await.status, 401);
    assert_eq!(backend.count(), 2);

    let mut restarted = guarded(&backend);
    restarted.revisions[0].replicas[0].attempt += 1;
    env.gateway.set_routes(vec![restarted]);
    env.until_ready(1).await;
    assert_eq!(backend.count(), 3);
}

#[tokio::test]
async fn stored_routes_are_not_used_if_they_may_be_outdated() {
    for cause in ["reboot", "absence", "join", "damage"] {
        let backend = Backend::saying("hello").await;
        let folder = stop(start_serving(guarded(&backend)).await).await;
        let path = folder.path().join(FILE);
        let an_hour_ago = SystemTime::now() - Duration::from_secs(3_600);
        match cause {
            "absence" => std::fs::File::open(path).and_then(|file| file.set_modified(an_hour_ago)),
            "join" => remove_stored_routes(&folder.path().join("gateway")),
            "damage" => fs_err::write(path, "{"),
            _ => Ok(()),
        }
        .expect(cause);

        // A gateway that gets no routes must not make the old ones look recent.
        let boot_id = if cause == "reboot" { "another" } else { "boot" };
        let env = start(stop(start(folder, boot_id).await).await, boot_id).await;
        let answer = env.get_with("/digits/", &KEY).await;
        assert!(answer.status == 503 && answer.headers["retry-after"] == "1", "{cause}");
    }
}

#[tokio::test]
async fn own_rollback_holds_with_stored_routes() {
    let old = Backend::saying("old").await;
    let new = Backend::start(|_, _| async { with_status(500, "new") }).await;
    let revisions = vec![revision(1, 700, &[old.address]), revision(2, 300, &[new.address])];
    let env = start_serving(route(1, revisions)).await;
    env.get_from_many_until("/digits/", |_| env.report(2).rolled_back).await;

    let env = start(stop(env).await, "boot").await;
    for _ in 0..30 {
        assert_eq!(env.get("/digits/").await.body, "old");
    }
}

#[tokio::test]
async fn health_path_passes_only_with_routes_and_before_a_shutdown() {
    let (backend, leaving) = (Backend::saying("hello").await, CancellationToken::new());
    let folder = tempfile::tempdir().expect("a folder");
    let env = Env::start_with(folder, |it| GatewayOptions { leaving: leaving.clone(), ..it }).await;
    assert_eq!(env.get("/-/health").await.status, 503);

    env.gateway.set_routes(vec![Route { hosts: vec!["chat.example".into()], ..guarded(&backend) }]);
    for header in [("host", "chat.example"), ("x-runyard-deployment", "digits")] {
        assert_eq!(env.get_with("/-/health", &[header]).await.body, "{\"status\":\"ok\"}\n");
    }

    leaving.cancel();
    assert_eq!(env.get("/-/health").await.status, 503);
}

#[tokio::test]
async fn removed_gateway_fails_its_health_check_also_after_a_restart() {
    let backend = Backend::saying("hello").await;
    let env = start_serving(guarded(&backend)).await;
    env.gateway.mark_removed();
    assert_eq!(env.get("/-/health").await.status, 503);
    assert_eq!(env.get_with("/digits/", &KEY).await.body, "hello");
    env.gateway.set_routes(vec![guarded(&backend)]);
    assert_eq!(env.get("/-/health").await.status, 200);

    env.gateway.mark_removed();
    let env = start(stop(env).await, "boot").await;
    assert_eq!(env.get("/-/health").await.status, 503);
}

#[tokio::test]
async fn keys_that_a_restore_lost_are_required_until_a_user_disables_them() {
    let backend = Backend::saying("hello").await;
    let open = |generation, keys_disabled_index| Route {
        requires_key: false,
        keys: Vec::new(),
        generation,
        keys_disabled_index,
        ..guarded(&backend)
    };
    let mut env = start_serving(Route { keys_disabled_index: 7, ..guarded(&backend) }).await;
    // The backup may lack the whole deployment.
    env.gateway.set_routes(Vec::new());

    for (boot_id, keys_disabled_index) in [("boot", 0), ("boot", 7), ("another", 7)] {
        env = start(stop(env).await, boot_id).await;
        env.gateway.set_routes(vec![open(2, keys_disabled_index)]);
        env.until_ready(1).await;
        assert_eq!(env.get("/digits/").await.status, 401);
        assert_eq!(env.get_with("/digits/", &KEY).await.body, "hello");
    }

    env.gateway.set_routes(vec![open(2, 8)]);
    assert_eq!(env.get("/digits/").await.status, 200);

    // A cluster of release 0.3.0 disables keys without an index.
    env.gateway.set_routes(vec![Route { generation: 2, ..guarded(&backend) }]);
    env.gateway.set_routes(vec![open(2, 0)]);
    assert_eq!(env.get("/digits/").await.status, 200);
}

async fn start_on(listener: &ListenerSlot, folder: TempDir, handover_patience: Duration) -> Env {
    Env::start_with(folder, |options| GatewayOptions {
        boot_id: "boot".into(),
        listener: listener.clone(),
        handover_patience,
        ..options
    })
    .await
}

#[tokio::test]
async fn handover_closes_idle_http2_connections_and_queues_new_ones() {
    let (backend, listener) = (Backend::saying("hello").await, ListenerSlot::default());
    let env = start_on(&listener, tempfile::tempdir().expect("a folder"), SOON * 100).await;
    env.gateway.set_routes(vec![route(1, vec![revision(1, 1_000, &[backend.address])])]);
    env.until_ready(1).await;
    let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http::<Full<Bytes>>();
    let uri: http::Uri = env.uri("/digits/").parse().expect("a URI");
    assert_eq!(client.get(uri.clone()).await.expect("an answer").status(), 200);

    within("the handover", SOON, env.gateway.hand_over()).await;
    let queued = task::spawn("user", client.get(uri));
    tokio::net::TcpStream::connect(env.gateway.address()).await.expect("the socket listens");
    let _next = start_on(&listener, stop(env).await, SOON).await;
    assert_eq!(queued.await.expect("no panic").expect("an answer").status(), 200);
}

#[tokio::test]
async fn handover_gives_up_on_a_request_that_never_ends() {
    let ((backend, _block), listener) = (blocked("late").await, ListenerSlot::default());
    let env = start_on(&listener, tempfile::tempdir().expect("a folder"), Duration::ZERO).await;
    env.gateway.set_routes(vec![route(1, vec![revision(1, 1_000, &[backend.address])])]);
    env.until_ready(1).await;
    let endless = env.begin_on(1).await;

    within("the handover", SOON, env.gateway.hand_over()).await;
    assert!(listener.take().is_some() && !endless.is_finished());
    endless.abort();
}
