//! Tests API keys and their rate limits.

use http::Request;
use http_body_util::Full;
use runyard_gateway::{GatewayOptions, RateLimit, Route, RouteKey};
use runyard_types::{Digest, DurationMs};

use crate::common::{Answer, Backend, Env, revision, route, with_status};

/// Returns a route with the keys `web-secret` and `batch-secret`. The second allows two requests
/// an hour.
fn protected(backend: &Backend) -> Route {
    let key = |name: &str, rate| RouteKey {
        name: name.into(),
        digest: Digest::of(format!("{name}-secret").as_bytes()),
        rate,
        covers_project: false,
    };
    let rate = RateLimit { requests: 2, period: DurationMs(3_600_000) };
    Route {
        requires_key: true,
        keys: vec![key("web", None), key("batch", Some(rate))],
        ..route(1, vec![revision(1, 1_000, &[backend.address])])
    }
}

#[tokio::test]
async fn requests_and_feedback_need_a_current_key() {
    let backend = Backend::saying("hello").await;
    let env = Env::serving(vec![protected(&backend)]).await;
    for header in [("accept", "*/*"), ("x-api-key", "web"), ("authorization", "Basic web-secret")] {
        for path in ["/digits/", "/digits/-/feedback"] {
            let answer = env.get_with(path, &[header]).await;
            assert_eq!(answer.status, 401, "{header:?}");
            assert_eq!(answer.headers["www-authenticate"], "Bearer");
        }
    }
    assert_eq!(backend.count(), 0);
    let key = [("x-api-key", "web-secret")];
    assert_eq!(env.get_with("/digits/", &key).await.body, "hello");
    env.gateway.set_routes(vec![Route { keys: Vec::new(), ..protected(&backend) }]);
    assert_eq!(env.get_with("/digits/", &key).await.status, 401);
}

#[tokio::test]
async fn private_requests_and_public_labels_need_a_key_only_beyond_loopback() {
    let backend = Backend::saying("hello").await;
    for (url, is_exposed) in
        [("", false), ("http://[::1]:80", false), ("https://models.test", true)]
    {
        let folder = tempfile::tempdir().expect("a folder");
        let env = Env::start_with(folder, |it| GatewayOptions { url: url.into(), ..it }).await;
        let is_refused = async |path: &str| env.get(path).await.status == 401;
        for requires_key in [true, false] {
            env.gateway.set_routes(vec![Route {
                requires_key,
                is_open_on_loopback: true,
                labels_require_key: true,
                ..protected(&backend)
            }]);

            assert_eq!(is_refused("/digits/").await, is_exposed && requires_key, "{url}");
            assert_eq!(is_refused("/digits/-/feedback").await, is_exposed, "{url}");
            assert_eq!(is_refused("/digits~wrong/-/feedback").await, is_exposed, "{url}");
            assert!(!is_refused("/digits~web-secret/-/feedback").await, "{url}");
        }
    }
}

#[tokio::test]
async fn replica_sees_the_name_of_the_key_and_not_the_key() {
    let shown = &["authorization", "x-api-key", "x-runyard-key-name", "x_runyard_key_name"];
    let backend = Backend::showing(shown).await;
    let env = Env::serving(vec![protected(&backend)]).await;
    let key = ("authorization", "bearer web-secret");
    for (headers, seen) in [
        ([key, ("x-api-key", "web-secret")], "/ - - web -"),
        ([key, ("x-runyard-key-name", "batch")], "/ - - web -"),
        ([key, ("x_runyard_key_name", "batch")], "/ - - web -"),
        ([key, ("connection", "x-runyard-key-name")], "/ - - web -"),
        ([("x-api-key", "web-secret"), ("authorization", "own")], "/ own - web -"),
    ] {
        assert_eq!(env.get_with("/digits/", &headers).await.body, seen);
    }
    env.gateway.set_routes(vec![route(1, protected(&backend).revisions)]);
    let open = env.get_with("/digits/", &[key, ("x-runyard-key-name", "batch")]).await;
    assert_eq!(open.body, "/ bearer web-secret - - -");
}

#[tokio::test]
async fn key_in_the_url_does_not_reach_the_replica() {
    let backend = Backend::showing(&["x-forwarded-prefix", "x-runyard-key-name"]).await;
    let env = Env::serving(vec![protected(&backend)]).await;
    assert_eq!(env.get("/digits~web-secret/a").await.body, "/a /digits web");
}

#[tokio::test]
async fn rate_limit_is_per_key_and_survives_route_updates() {
    let backend = Backend::saying("hello").await;
    let env = Env::serving(vec![protected(&backend)]).await;
    let batch = [("x-api-key", "batch-secret")];
    for _ in 0..2 {
        assert_eq!(env.get_with("/digits/", &batch).await.status, 200);
        env.gateway.set_routes(vec![protected(&backend)]);
    }
    let answer = env.get_with("/digits/", &batch).await;
    assert_eq!(answer.status, 429);
    let wait = answer.headers["retry-after"].to_str().expect("text").parse().expect("seconds");
    assert!((1_600..=1_800).contains(&wait), "{wait}");
    assert_eq!(env.get_with("/digits/", &[("x-api-key", "web-secret")]).await.status, 200);
    assert_eq!(env.report(1).errors, 0);
}

const PREFLIGHT: [(&str, &str); 3] = [
    ("origin", "https://app.example"),
    ("access-control-request-method", "POST"),
    ("x-http-method-override", "POST"),
];

async fn options(env: &Env, headers: &[(&str, &str)], body: &'static str) -> Answer {
    let request = Request::options(env.uri("/digits/predict?input=1"));
    let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, *value));
    env.send(request.body(Full::from(body)).expect("a request")).await
}

#[tokio::test]
async fn preflight_needs_no_key_and_carries_nothing_but_cors_headers() {
    let backend = Backend::start(|_, request| async move {
        let is_bare = request.uri() == "/predict" && request.headers().len() == 3;
        let mut answer = with_status(if is_bare { 200 } else { 500 }, "a prediction");
        for name in ["access-control-allow-origin", "x-label"] {
            answer.headers_mut().insert(name, "*".parse().expect("a value"));
        }
        answer
    })
    .await;
    let env = Env::serving(vec![protected(&backend)]).await;

    let answer = options(&env, &PREFLIGHT, "").await;
    assert_eq!((answer.status, answer.body.as_str()), (200, ""));
    assert_eq!(answer.headers["access-control-allow-origin"], "*");
    assert!(!answer.headers.contains_key("x-label"));

    assert_eq!(options(&env, &PREFLIGHT, "{}").await.status, 401);
    assert_eq!(options(&env, &PREFLIGHT[..1], "").await.status, 401);
    assert_eq!(env.get_with("/digits/predict", &PREFLIGHT).await.status, 401);
    assert_eq!((backend.count(), env.report(1).requests), (1, 0));
}

#[tokio::test]
async fn preflight_passes_without_waking_a_deployment() {
    let (env, mut asleep) = (Env::start().await, protected(&Backend::saying("").await));
    let spec = &mut asleep.revisions[0];
    (spec.replicas, spec.autoscaled, spec.is_past_startup) = (Vec::new(), true, true);
    env.gateway.set_routes(vec![asleep]);

    let answer = options(&env, &PREFLIGHT, "").await;
    assert_eq!(answer.headers["access-control-allow-origin"], "https://app.example");
    assert_eq!((answer.status, env.report(1).concurrency), (204, 0));
}
