//! Tests gRPC routing, health checks and statuses. The end-to-end tests use grpcio itself.

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use runyard_gateway::{Route, RouteRevision};
use runyard_types::{DeploymentName, DurationMs, ProjectName};

use crate::common::{Backend, Body, Env, SOON, revision, route, text};
use crate::relay::Relayed;

const SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 1];
const NOT_SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 2];

/// Returns a response with the status in its trailers, or in its headers if it has no message.
fn reply(message: Option<&'static [u8]>, status: &str) -> Response<Body> {
    let mut metadata = HeaderMap::new();
    metadata.insert("grpc-status", status.parse().expect("a header"));
    let Some(message) = message else {
        let mut response = Response::new(text(""));
        *response.headers_mut() = metadata;
        return response;
    };
    let frames = [Frame::data(Bytes::from(message)), Frame::trailers(metadata)].map(Ok);
    Response::new(StreamBody::new(futures::stream::iter(frames)).boxed_unsync())
}

/// Starts a server whose methods are named after the status that they return.
async fn server(health: Option<&'static [u8]>) -> RouteRevision {
    let backend = Backend::start(move |_, request| async move {
        match request.uri().path().rsplit_once('/').expect("a method") {
            ("/grpc.health.v1.Health", "Check") if health.is_some() => reply(health, "0"),
            ("/Headers", status) => reply(None, status),
            ("/Trailers", status) => reply(Some(&[0; 5]), status),
            ("/Hang", _) => {
                Response::new(StreamBody::new(futures::stream::pending()).boxed_unsync())
            }
            _ => reply(None, "12"),
        }
    });
    RouteRevision { grpc: true, ..revision(1, 1_000, &[backend.await.address]) }
}

/// Makes a call and returns its status.
async fn call(env: &Env, path: &str, deployment: Option<&str>) -> u32 {
    call_with(env, path, deployment.map(|name| ("x-runyard-deployment", name))).await
}

async fn call_with(env: &Env, path: &str, metadata: Option<(&str, &str)>) -> u32 {
    let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http();
    let mut request = Request::post(env.uri(path)).header("content-type", "application/grpc");
    if let Some((name, value)) = metadata {
        request = request.header(name, value);
    }
    let request = request.body(Full::<Bytes>::from(vec![0; 5])).expect("a request");
    let (head, body) = client.request(request).await.expect("a response").into_parts();
    assert_eq!(head.status, 200);
    let body = body.collect().await.expect("a body");
    let status = &body.trailers().unwrap_or(&head.headers)["grpc-status"];
    status.to_str().expect("text").parse().expect("a number")
}

#[tokio::test]
async fn only_statuses_that_blame_the_server_are_errors() {
    let env = Env::serving_one(server(Some(SERVING)).await).await;
    for (path, status, errors) in [
        ("/Trailers/0", 0, 0),
        ("/digits/Trailers/0", 0, 0),
        ("/Headers/3", 3, 0),
        ("/Trailers/8", 8, 0),
        ("/Headers/2", 2, 1),
        ("/Trailers/13", 13, 2),
        ("/Model/Missing", 12, 2),
    ] {
        assert_eq!(
            (call(&env, path, None).await, env.report(1).errors),
            (status, errors),
            "{path}"
        );
    }
    assert_eq!(env.get("/digits/").await.status, 415);

    let outcomes = env.until(1, "idle", |report| report.in_flight == 0).await.outcomes;
    assert_eq!((outcomes.success, outcomes.client_error, outcomes.server_error), (2, 3, 2));
}

#[tokio::test]
async fn health_check_and_calls_pass_a_relay() {
    let direct = server(Some(SERVING)).await;
    let mut relayed = Relayed::to(direct.replicas[0].address.parse().expect("an address")).await;
    relayed.revision.grpc = true;
    relayed.route();
    relayed.env.until_ready(1).await;
    assert_eq!(call(&relayed.env, "/Trailers/8", None).await, 8);
}

#[tokio::test]
async fn missing_method_is_an_error_during_a_canary_step() {
    let stable = RouteRevision { weight_permille: 500, ..server(None).await };
    let canary = RouteRevision { number: 2, ..stable.clone() };
    let env = Env::serving(vec![route(1, vec![stable, canary])]).await;
    assert_eq!(call(&env, "/Model/Missing", None).await, 12);
    assert_eq!(env.report(1).errors + env.report(2).errors, 1);
}

#[tokio::test]
async fn health_check_decides_readiness() {
    for (health, service, detail) in
        [(Some(NOT_SERVING), "", "not SERVING"), (None, "Model", "lacks grpc.health.v1")]
    {
        let (env, mut spec) = (Env::start().await, server(health).await);
        spec.readiness_probe.health_service = service.into();
        env.gateway.set_routes(vec![route(1, vec![spec])]);
        env.until(1, detail, |report| report.detail.contains(detail)).await;
        assert_eq!(call(&env, "/Trailers/0", None).await, 14);
    }
}

#[tokio::test]
async fn refusals_and_timeouts_are_grpc_statuses() {
    let open = route(1, vec![server(None).await]);
    let named =
        |name| Route { deployment: DeploymentName::new(name).expect("a name"), ..open.clone() };
    let (mut locked, mut hurried) = (named("locked"), named("hurried"));
    locked.requires_key = true;
    hurried.revisions[0].traffic.stream_timeout = Some(DurationMs(50));
    let env = Env::serving(vec![open, locked, hurried]).await;
    for (deployment, status) in [(None, 12), (Some("digits"), 0), (Some("locked"), 16)] {
        assert_eq!(call(&env, "/Trailers/0", deployment).await, status, "{deployment:?}");
    }
    assert_eq!(call(&env, "/Hang/Forever", Some("hurried")).await, 4);
}

#[tokio::test]
async fn default_deployment_gets_the_calls_that_name_none() {
    let default = Route { is_grpc_default: true, ..route(1, vec![server(None).await]) };
    let mut later = route(1, vec![server(None).await]);
    (later.deployment, later.requires_key) = (DeploymentName::new("chat").expect("a name"), true);
    let env = Env::serving(vec![later, default]).await;
    assert_eq!(call(&env, "/Trailers/0", None).await, 0);
}

#[tokio::test]
async fn only_a_grpc_deployments_host_name_takes_the_calls_for_an_older_default() {
    let default = Route { is_grpc_default: true, ..route(1, vec![server(None).await]) };
    for (grpc, status) in [(false, 0), (true, 16)] {
        let hosted = Route {
            deployment: DeploymentName::new("locked").expect("a name"),
            requires_key: true,
            hosts: vec!["127.0.0.1".into()],
            reserved_names: vec!["127.0.0.1/digits@default".into()],
            ..route(1, vec![RouteRevision { grpc, ..server(None).await }])
        };
        let env = Env::serving(vec![hosted, default.clone()]).await;
        assert_eq!(call(&env, "/Trailers/0", None).await, status);
        assert_eq!(call(&env, "/Trailers/0", Some("digits")).await, 0);
    }
}

#[tokio::test]
async fn older_default_keeps_the_services_that_it_answered_under_a_host_name() {
    let default = Route { is_grpc_default: true, ..route(1, vec![server(None).await]) };
    let hosted = Route {
        project: ProjectName::new("sandbox").expect("a name"),
        deployment: DeploymentName::new("locked").expect("a name"),
        requires_key: true,
        hosts: vec!["127.0.0.1".into()],
        reserved_names: vec!["127.0.0.1/digits@default".into()],
        ..route(1, vec![server(None).await])
    };
    let serve = async |env: &Env, routes: &[&Route]| {
        let set_routes = || env.gateway.set_routes(routes.iter().copied().cloned().collect());
        let is_ready = || env.gateway.reports().iter().all(|report| report.ready);
        env.until_signalled(set_routes, is_ready).await;
    };

    let env = Env::serving(vec![default.clone()]).await;
    assert_eq!(call(&env, "/Trailers/0", None).await, 0);
    assert_eq!(call(&env, "/Headers/12", None).await, 12);

    // Status 16 shows that a call has reached `locked`.
    serve(&env, &[&default, &hosted]).await;
    assert_eq!(call(&env, "/Trailers/3", None).await, 3);
    assert_eq!(call(&env, "/Headers/0", None).await, 16);
    assert_eq!(call_with(&env, "/Headers/0", Some(("x-runyard-project", "default"))).await, 0);
    assert_eq!(call(&env, "/Trailers/0", Some("locked")).await, 16);

    env.gateway.shutdown(SOON).await;
    let env = Env::start_in(env.folder).await;
    serve(&env, &[&default, &hosted]).await;
    assert_eq!(call(&env, "/Trailers/0", None).await, 0);
}

#[tokio::test]
async fn gateway_answers_the_health_check_of_a_sleeping_model() {
    let env = Env::start().await;
    let mut asleep = revision(1, 1_000, &[]);
    (asleep.grpc, asleep.autoscaled, asleep.is_past_startup) = (true, true, true);
    env.gateway.set_routes(vec![route(1, vec![asleep])]);
    assert_eq!(call(&env, "/grpc.health.v1.Health/Check", None).await, 0);
    assert_eq!(call(&env, "/grpc.health.v1.Health/Watch", None).await, 12);
    assert_eq!(env.report(1).concurrency, 0);
}
