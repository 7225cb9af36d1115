//! Tests how a request selects its deployment and its revision.

use std::collections::BTreeSet;

use runyard_gateway::{Route, RouteRevision};
use runyard_types::{DeploymentName, ProjectName};

use crate::common::{Backend, Env, dead_address, revision, route, with_status};

#[tokio::test]
async fn host_wins_over_header_and_header_over_path() {
    let chat = Backend::showing(&["x-forwarded-prefix"]).await;
    let digits = Backend::saying("digits").await;
    let mut hosted = route(1, vec![revision(1, 1_000, &[chat.address])]);
    hosted.deployment = DeploymentName::new("chat").expect("a name");
    hosted.hosts = vec!["chat.example".into()];
    let env =
        Env::serving(vec![hosted, route(1, vec![revision(1, 1_000, &[digits.address])])]).await;
    let named = |name| ("x-runyard-deployment", name);
    for (path, headers, seen) in [
        ("/chat/a?b", &[][..], "/a?b /chat"),
        ("/chat@default/a", &[], "/a /chat@default"),
        ("/digits/a", &[("host", "Chat.Example.:8443"), named("digits")], "/digits/a -"),
        ("/digits/a", &[named("chat")], "/digits/a -"),
        ("/digits/a", &[("host", "other.example")], "digits"),
    ] {
        assert_eq!(env.get_with(path, headers).await.body, seen);
    }
    assert_eq!(env.get_with("/digits/a", &[named("nothing")]).await.status, 404);
}

fn in_sandbox(name: &str, backend: &Backend) -> Route {
    Route {
        project: ProjectName::new("sandbox").expect("a name"),
        deployment: DeploymentName::new(name).expect("a name"),
        ..route(1, vec![revision(1, 1_000, &[backend.address])])
    }
}

#[tokio::test]
async fn plain_name_reaches_only_its_owner() {
    let (owner, other) = (Backend::saying("owner").await, Backend::saying("other").await);
    let later = Route { needs_project: true, ..in_sandbox("digits", &other) };
    let first = route(1, vec![revision(1, 1_000, &[owner.address])]);
    let env = Env::serving(vec![first, later.clone()]).await;
    assert_eq!(env.get("/digits/").await.body, "owner");
    assert_eq!(env.get("/digits@sandbox/").await.body, "other");
    assert_eq!(env.get_with("/digits/", &[("x-runyard-project", "sandbox")]).await.body, "other");

    env.gateway.set_routes(vec![later]);
    let answer = env.get("/digits/").await;
    assert!(answer.status == 404 && answer.body.contains("`digits@PROJECT`"), "{}", answer.body);
}

#[tokio::test]
async fn host_name_leaves_only_the_requests_for_its_reserved_deployments() {
    let (older, chat) = (Backend::saying("older").await, Backend::saying("chat").await);
    let newer = Backend::saying("newer").await;
    let hosted = Route {
        hosts: vec!["ml.example".into(), "chat.example".into()],
        reserved_names: ["ml.example/digits@default", "ML.example/chat@default", "digits"]
            .map(String::from)
            .into(),
        needs_project: true,
        ..in_sandbox("chat", &chat)
    };
    let digits = route(1, vec![revision(1, 1_000, &[older.address])]);
    let namesake = Route { deployment: hosted.deployment.clone(), ..digits.clone() };
    let later = Route { needs_project: true, ..in_sandbox("digits", &newer) };
    let env = Env::serving(vec![hosted, digits, namesake, later]).await;

    let (host, named) = (("host", "ml.example"), ("x-runyard-deployment", "digits"));
    for (path, headers, reached) in [
        ("/digits/a", &[host][..], "older"),
        ("/digits@default?a", &[host], "older"),
        ("/a", &[host, named], "older"),
        ("/chat/a", &[host], "older"),
        ("/digits2/a", &[host], "chat"),
        ("/digits@sandbox/a", &[host], "chat"),
        ("/digits@nothing/a", &[host], "chat"),
        ("/digits/a", &[host, ("x-runyard-project", "sandbox")], "chat"),
        ("/digits/a", &[host, ("x-runyard-deployment", "nothing")], "chat"),
        ("/digits/a", &[("host", "chat.example")], "chat"),
    ] {
        assert_eq!(env.get_with(path, headers).await.body, reached, "{path} {headers:?}");
    }
}

#[tokio::test]
async fn outer_proxy_keeps_its_host_and_prefix() {
    let backend = Backend::showing(&["x-forwarded-host", "x-forwarded-prefix"]).await;
    let env = Env::serving_one(revision(1, 1_000, &[backend.address])).await;
    for (prefix, seen) in [("/ml/", "/ml/digits"), ("//other.example", "/digits")] {
        let headers = [("x-forwarded-host", "ml.example"), ("x-forwarded-prefix", prefix)];
        assert_eq!(env.get_with("/digits/", &headers).await.body, format!("/ ml.example {seen}"));
    }
}

#[tokio::test]
async fn redirect_behind_an_outer_proxy_has_the_name_once() {
    let backend = Backend::start(|_, request| async move {
        let mut answer = with_status(307, "");
        answer.headers_mut().insert("location", request.headers()["x-target"].clone());
        answer
    });
    let env = Env::serving_one(revision(1, 1_000, &[backend.await.address])).await;
    for (target, location) in
        [("/ml/digits/b", "/ml/digits/b"), ("http://ml.example/b", "http://ml.example/digits/b")]
    {
        let headers = [
            ("x-forwarded-host", "ml.example"),
            ("x-forwarded-prefix", "/ml"),
            ("x-target", target),
        ];
        assert_eq!(env.get_with("/digits/a", &headers).await.headers["location"], location);
    }
}

#[tokio::test]
async fn absolute_path_from_a_deployments_page_is_redirected_into_it() {
    let env = Env::start().await;
    env.gateway.set_routes(vec![route(1, Vec::new())]);
    let answer = env.get_with("/openapi.json?a", &[("referer", &env.uri("/digits/docs"))]).await;
    assert_eq!(answer.status, 307);
    assert_eq!(answer.headers["location"], "/digits/openapi.json?a");
    for page in ["http://other.example/digits/docs", &env.uri("/nothing/docs"), "/digits/"] {
        assert_eq!(env.get_with("/openapi.json", &[("referer", page)]).await.status, 404);
    }
}

#[tokio::test]
async fn replica_gets_one_cookie_header_without_the_login_and_no_http2_upgrade() {
    let backend = Backend::showing(&["cookie", "upgrade"]).await;
    let env = Env::serving_one(revision(1, 1_000, &[backend.address])).await;
    let cookies = [("cookie", "a=1; __Host-runyard=token"), ("cookie", "b=2,3")];
    assert_eq!(env.get_with("/digits/", &cookies).await.body, "/ a=1; b=2,3 -");
    let upgrade = [("connection", "upgrade"), ("upgrade", "h2c")];
    assert_eq!(env.get_with("/digits/", &upgrade).await.body, "/ - -");
}

#[tokio::test]
async fn sticky_user_stays_on_the_canary_across_gateways_and_steps() {
    let (old, new) = (Backend::saying("old").await, Backend::saying("new").await);
    let canary_users = async |weight: u32| {
        let mut canary = revision(2, weight, &[new.address]);
        canary.traffic.sticky_header = Some("x-user-id".into());
        let stable = revision(1, 1_000 - weight, &[old.address]);
        let env = Env::serving(vec![route(1, vec![stable, canary])]).await;
        let mut users = BTreeSet::new();
        for user in 0..200 {
            if env.get_with("/digits/", &[("x-user-id", &user.to_string())]).await.body == "new" {
                users.insert(user);
            }
        }
        users
    };
    let (few, many) = (canary_users(200).await, canary_users(600).await);
    assert_eq!(few, canary_users(200).await);
    assert!(few.is_subset(&many));
    assert!((20..60).contains(&few.len()) && (95..145).contains(&many.len()), "{few:?} {many:?}");
}

#[tokio::test]
async fn preview_reaches_only_the_revision_on_trial_and_is_not_watched() {
    let old = Backend::saying("old").await;
    let new = Backend::start(|_, _| async { with_status(503, "new") }).await;
    let routes = |on_trial| {
        let green = RouteRevision { is_rolling_out: on_trial, ..revision(2, 0, &[new.address]) };
        vec![route(1, vec![revision(1, 1_000, &[old.address]), green])]
    };
    let env = Env::serving(routes(true)).await;
    let preview = async |number| env.get_with("/digits/", &[("x-runyard-revision", number)]).await;
    for _ in 0..30 {
        assert_eq!(preview("2").await.body, "new");
    }
    assert_eq!(env.report(2).e_value, 1.0);
    assert_eq!(env.get("/digits/").await.body, "old");
    assert_eq!((preview("3").await.status, preview("green").await.status), (404, 400));
    env.gateway.set_routes(routes(false));
    assert_eq!(preview("2").await.status, 404);
}

#[tokio::test]
async fn started_revision_checked_by_its_agent_needs_one_listening_replica() {
    let (backend, (_kept, dead)) = (Backend::saying("hello").await, dead_address());
    let mut spec =
        RouteRevision { is_past_startup: true, ..revision(1, 1_000, &[dead, backend.address]) };
    (spec.readiness_probe.path, spec.readiness_probe.checked_by_agent) = (String::new(), true);
    let env = Env::serving_one(spec).await;
    assert_eq!((backend.count(), env.report(1).ready_replicas), (0, 1));
    assert_eq!(env.get("/digits/").await.body, "hello");
}
