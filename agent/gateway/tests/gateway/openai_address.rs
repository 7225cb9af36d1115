//! Tests `/v1`, the project's keys, and the counts by key and model.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use runyard_gateway::{RateLimit, Route, RouteKey};
use runyard_types::{Digest, DurationMs};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::common::holding::wait_for;
use crate::common::{Answer, Backend, Env, revision, route, with_status};

const CHAT: &str = "/v1/chat/completions";

/// Starts a server that answers with its name, and with what it has received.
async fn server(name: &'static str) -> Backend {
    Backend::start(move |_, request| async move {
        let (head, body) = request.into_parts();
        let body = body.collect().await.expect("a whole body").to_bytes();
        let header = |name| head.headers.get(name).map(|it| it.to_str().expect("text"));
        let answer = json!({
            "server": name,
            "path": head.uri.path(),
            "body": String::from_utf8_lossy(&body[body.len().saturating_sub(500)..]),
            "headers": (["authorization", "x-api-key", "x-runyard-key-name"].map(header)),
            "usage": { "prompt_tokens": 7, "completion_tokens": 2 },
        });
        with_status(200, &answer.to_string())
    })
    .await
}

/// Returns a route for `NAME@PROJECT`, where only the project `default` has the plain names.
fn named(name: &str, backend: &Backend) -> Route {
    let (name, project) = name.split_once('@').unwrap_or((name, "default"));
    Route {
        project: project.parse().expect("a name"),
        deployment: name.parse().expect("a name"),
        needs_project: project != "default",
        ..route(1, vec![revision(1, 1_000, &[backend.address])])
    }
}

/// Returns a key whose text is `ryk_NAME`.
fn key(name: &str, covers_project: bool) -> RouteKey {
    let digest = Digest::of(format!("ryk_{name}").as_bytes());
    RouteKey { name: name.into(), digest, rate: None, covers_project }
}

async fn post(env: &Env, path: &str, headers: &[(&str, &str)], body: impl Into<Bytes>) -> Answer {
    let request = headers.iter().fold(Request::post(env.uri(path)), |it, (a, b)| it.header(*a, *b));
    env.send(request.body(Full::new(body.into())).expect("a request")).await
}

async fn ask(env: &Env, key: &str, model: &str) -> (u16, Value) {
    let authorization = format!("Bearer {key}");
    let body = json!({ "messages": [{ "model": "other" }], "model": model }).to_string();
    let answer = post(env, CHAT, &[("authorization", &authorization)], body).await;
    (answer.status, answer.body.parse().expect("JSON"))
}

async fn models(env: &Env, key: &str) -> Vec<String> {
    let answer = env.get_with("/v1/models", &[("authorization", &format!("Bearer {key}"))]).await;
    let list: Value = answer.body.parse().expect("JSON");
    let ids = list["data"].as_array().expect("a list").iter().map(|it| it["id"].as_str());
    ids.map(|id| id.expect("an ID").to_owned()).collect()
}

#[tokio::test]
async fn model_selects_the_deployment_and_the_server_sees_its_own_name() {
    let (chat, other) = (server("chat").await, server("other").await);
    let tuned = Route { adapters: vec!["acme".into()], ..named("chat", &chat) };
    let env = Env::serving(vec![tuned, named("chat@lab", &other)]).await;
    assert_eq!(models(&env, "none").await, ["chat", "chat:acme", "chat@lab"]);
    assert_eq!(env.get("/v1/models/chat%3Aacme").await.status, 200);

    for (model, server, seen) in [
        ("chat", "chat", "chat"),
        ("chat:acme", "chat", "acme"),
        ("chat@default:acme", "chat", "acme"),
        ("chat@lab", "other", "chat"),
    ] {
        let (_, answer) = ask(&env, "own", model).await;
        let body = json!({ "messages": [{ "model": "other" }], "model": seen }).to_string();
        assert_eq!([&answer["server"], &answer["path"], &answer["body"]], [server, CHAT, &body]);
        assert_eq!(answer["headers"][0], "Bearer own");
    }

    let form = |model| {
        format!("--b\r\ncontent-disposition: form-data; name=model\r\n\r\n{model}\r\n--b--")
    };
    let content_type = [("content-type", "multipart/form-data; boundary=b")];
    let answer = post(&env, "/v1/audio/transcriptions", &content_type, form("chat:acme")).await;
    assert_eq!(answer.body.parse::<Value>().expect("JSON")["body"], form("acme"));
}

#[tokio::test]
async fn errors_have_the_form_of_openai() {
    let backend = server("chat").await;
    let env = Env::start().await;
    assert_eq!(ask(&env, "none", "chat").await.1["error"]["type"], "server_error");

    let triton = server("triton").await;
    let mut grpc = named("triton", &triton);
    grpc.revisions[0].grpc = true;
    env.gateway.set_routes(vec![named("chat", &backend), grpc]);
    for model in ["typo", "chat:typo", "chat@lab", "triton", ""] {
        let (status, answer) = ask(&env, "none", model).await;
        assert_eq!((status, &answer["error"]["code"]), (404, &json!("model_not_found")), "{model}");
    }
    for body in [
        "",
        "{}",
        r#"["chat"]"#,
        r#"{"model":1}"#,
        r#"{"model":"chat","model":"b"}"#,
        r#"{"model":"chat""#,
    ] {
        let answer = post(&env, CHAT, &[], body).await;
        let error = &answer.body.parse::<Value>().expect("JSON")["error"];
        assert!(answer.status == 400 && error["message"].is_string(), "{body}: {error}");
    }
    let from_page = [("origin", "https://other.example")];
    assert_eq!(post(&env, CHAT, &from_page, r#"{"model":"chat"}"#).await.status, 403);
    assert_eq!((env.get("/v1/files").await.status, backend.count()), (404, 0));
}

#[tokio::test]
async fn key_sees_only_its_project_and_reaches_no_replica() {
    let (ours, theirs) = (server("ours").await, server("theirs").await);
    let team = || vec![key("team", true)];
    let closed = Route {
        requires_key: true,
        keys: vec![key("team", true), key("web", false)],
        ..named("chat@lab", &ours)
    };
    let secret = Route { requires_key: true, keys: team(), ..named("secret@lab", &ours) };
    let open = Route { keys: team(), ..named("open@lab", &ours) };
    let env =
        Env::serving(vec![closed, secret, open, named("chat", &theirs), named("x", &theirs)]).await;

    assert_eq!(models(&env, "ryk_team").await, ["chat", "open", "secret"]);
    assert_eq!(models(&env, "ryk_web").await, ["chat", "open"]);
    assert_eq!(models(&env, "none").await, ["chat", "open@lab", "x"]);
    for (key, model, name) in [
        ("ryk_team", "chat", json!("team")),
        ("ryk_team", "open", json!("team")),
        ("ryk_web", "open", json!(null)),
    ] {
        let (_, answer) = ask(&env, key, model).await;
        assert_eq!(
            (&answer["server"], &answer["headers"]),
            (&json!("ours"), &json!([null, null, name]))
        );
    }
    for (key, model, status) in [
        ("ryk_team", "x", 404),
        ("ryk_team", "chat@default", 404),
        ("ryk_web", "secret", 401),
        ("none", "secret@lab:probe", 401),
        ("ryk_revoked", "chat", 401),
    ] {
        assert_eq!(ask(&env, key, model).await.0, status, "{key} {model}");
    }

    let keys = [("authorization", "Bearer ryk_team"), ("x-api-key", "ryk_revoked")];
    let answer = post(&env, "/x/", &keys, "").await.body.parse::<Value>().expect("JSON");
    assert_eq!(answer["headers"], json!([null, null, null]));
}

#[tokio::test]
async fn only_a_valid_key_lists_closed_models_and_lets_a_page_read_the_gateways_answers() {
    let backend = server("chat").await;
    let mut chat =
        Route { requires_key: true, keys: vec![key("team", true)], ..named("chat", &backend) };
    chat.revisions[0].traffic.served_name = Some("Qwen/Q".into());
    let env = Env::serving(vec![chat]).await;

    for (path, key, expected) in [
        ("/v1/models", "ryk_team", (200, true)),
        ("/v1/models/typo", "ryk_team", (404, true)),
        ("/chat/", "ryk_team", (200, false)),
        ("/v1/models", "sk-other", (401, false)),
    ] {
        let answer =
            env.get_with(path, &[("origin", "https://a.example"), ("x-api-key", key)]).await;
        let is_readable = answer.headers.contains_key("access-control-allow-origin");
        assert_eq!((answer.status, is_readable), expected, "{path} {key}");
    }

    let (_, answer) = ask(&env, "ryk_team", "chat").await;
    assert!(answer["body"].as_str().expect("text").contains(r#""model":"Qwen/Q""#), "{answer}");
}

#[tokio::test]
async fn each_revision_of_a_rollout_gets_its_own_served_name() {
    let (old, new) = (server("old").await, server("new").await);
    let names = [None, Some("Qwen/Qwen3-8B"), Some("Q")];
    for [old_name, new_name] in [[0, 1], [1, 2], [1, 0]].map(|pair| pair.map(|it| names[it])) {
        let mut chat = named("chat", &old);
        chat.revisions = vec![revision(1, 600, &[old.address]), revision(2, 400, &[new.address])];
        chat.revisions[0].traffic.served_name = old_name.map(Into::into);
        chat.revisions[1].traffic.served_name = new_name.map(Into::into);
        let env = Env::serving(vec![chat]).await;

        let mut servers = BTreeSet::new();
        for _ in 0..60 {
            let (_, answer) = ask(&env, "none", "chat").await;
            let name = if answer["server"] == "old" { old_name } else { new_name };
            let sent =
                json!({ "messages": [{ "model": "other" }], "model": name.unwrap_or("chat") });
            assert_eq!(answer["body"], sent.to_string());
            servers.insert(answer["server"].to_string());
        }
        assert_eq!(servers.len(), 2);
    }
}

#[tokio::test]
async fn existing_routes_win_but_not_over_the_key_of_another_project() {
    let (ours, v1, hosted) = (server("ours").await, server("v1").await, server("hosted").await);
    let chat = Route { keys: vec![key("team", true)], ..named("chat@lab", &ours) };
    let hosted = Route { hosts: vec!["models.example".into()], ..named("hosted", &hosted) };
    let env = Env::serving(vec![chat, named("v1", &v1), hosted]).await;

    let (_, answer) = ask(&env, "none", "chat@lab").await;
    assert_eq!([&answer["server"], &answer["path"]], ["v1", "/chat/completions"]);
    assert_eq!(ask(&env, "ryk_revoked", "chat").await.1["server"], "v1");
    assert_eq!(ask(&env, "ryk_team", "chat").await.1["server"], "ours");
    for header in [("host", "models.example"), ("x-runyard-deployment", "hosted")] {
        assert!(post(&env, CHAT, &[header], "{}").await.body.contains("\"hosted\""));
    }
}

#[tokio::test]
async fn project_key_has_one_rate_limit_and_is_counted_by_model() {
    let backend = server("chat").await;
    let rate = Some(RateLimit { requests: 3, period: DurationMs(3_600_000) });
    let routes = Vec::from(["a", "b"].map(|name| Route {
        keys: vec![RouteKey { rate, ..key("team", true) }],
        adapters: vec!["x".into()],
        ..named(name, &backend)
    }));
    let env = Env::serving(routes.clone()).await;
    for (key, model) in [("ryk_team", "a"), ("ryk_team", "a"), ("ryk_team", "b:x"), ("none", "b")] {
        assert_eq!(ask(&env, key, model).await.0, 200);
        env.gateway.set_routes(routes.clone());
    }
    assert_eq!(ask(&env, "ryk_team", "b").await.1["error"]["code"], "rate_limit_exceeded");

    wait_for("the requests to end", || env.gateway.reports().iter().all(|it| it.in_flight == 0))
        .await;
    let rows = env.gateway.take_usage(10).into_iter().map(|(caller, counts)| {
        let (adapter, key) = (caller.adapter.unwrap_or_default(), caller.key.unwrap_or_default());
        let tokens = (counts.prompt_tokens, counts.completion_tokens);
        format!("{}:{adapter} {key} {} {tokens:?}", caller.deployment, counts.requests)
    });
    assert_eq!(
        rows.collect::<Vec<_>>(),
        ["a: team 2 (14, 4)", "b:  1 (7, 2)", "b:x team 1 (7, 2)"]
    );
    assert_eq!(env.gateway.take_usage(10), []);
}

#[tokio::test]
async fn large_bodies_free_their_memory_and_one_past_the_limit_is_refused_unread() {
    let backend = server("chat").await;
    let env = Env::serving(vec![named("chat", &backend)]).await;
    let text = "x".repeat(2 << 20);
    // A body of unknown length first reserves the limit, of which the gateway has eight.
    for _ in 0..9 {
        let body = format!(r#"{{"input":"{text}","model":"chat@default"}}"#);
        let head = "transfer-encoding: chunked";
        let answer =
            send_raw(&env, head, &format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len())).await;
        assert!(answer.contains(r#"x\",\"model\":\"chat\"}"#), "{answer}");
    }

    let answer = send_raw(&env, &format!("content-length: {}", (32 << 20) + 1), "").await;
    assert!(answer.starts_with("HTTP/1.1 413") && answer.contains("32 MiB"), "{answer}");
}

async fn send_raw(env: &Env, header: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(env.gateway.address()).await.expect("a connection");
    let request =
        format!("POST {CHAT} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{header}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await.expect("it is sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("an answer");
    answer
}

#[tokio::test]
async fn shadow_revision_gets_a_copy() {
    let (old, new) = (server("old").await, server("new").await);
    let mut chat = named("chat", &old);
    chat.revisions.push(revision(2, 0, &[new.address]));
    chat.revisions[1].mirror_permille = 1_000;
    let env = Env::serving(vec![chat]).await;
    assert_eq!(ask(&env, "none", "chat").await.1["server"], "old");
    wait_for("the copy", || new.count() == 1).await;
}

#[tokio::test]
async fn sticky_user_stays_on_one_replica_while_that_has_room() {
    check_sticky_replica(Some(1), 1).await;
    check_sticky_replica(None, 4).await;
}

async fn check_sticky_replica(limit: Option<u32>, room: u64) {
    let replica = |name: &'static str| {
        Backend::start(move |_, request| async move {
            if request.uri().path() == "/hold" {
                std::future::pending::<()>().await;
            }
            with_status(200, name)
        })
    };
    let replicas = [replica("a").await, replica("b").await, replica("c").await];
    let mut spec = revision(1, 1_000, &replicas.each_ref().map(|it| it.address));
    (spec.traffic.sticky_header, spec.traffic.max_concurrency) = (Some("x-user".into()), limit);
    let env = Env::serving_one(spec).await;
    let replica_of = async |user: &str| {
        env.until(1, "idle", |it| {
            it.outcomes.success + it.in_flight == it.requests
                && it.in_flight <= u64::from(user == "0") * room
        })
        .await;
        env.get_with("/digits/", &[("x-user", user)]).await.body
    };

    let mut used = BTreeSet::new();
    for user in (1..20).map(|user| user.to_string()) {
        let first = replica_of(&user).await;
        assert_eq!([replica_of(&user).await, replica_of(&user).await], [first.as_str(); 2]);
        used.insert(first);
    }
    assert_eq!(used.len(), 3);

    env.until(1, "idle", |it| it.in_flight == 0).await;
    let usual = replica_of("0").await;
    env.until(1, "idle", |it| it.in_flight == 0).await;
    let mut held = Vec::new();
    for _ in 0..room {
        let mut stream = TcpStream::connect(env.gateway.address()).await.expect("a connection");
        let request = b"GET /digits/hold HTTP/1.1\r\nhost: a\r\nx-user: 0\r\n\r\n";
        stream.write_all(request).await.expect("sent");
        held.push(stream);
    }
    env.until(1, "in flight", |it| it.in_flight == room).await;
    assert_ne!(replica_of("0").await, usual);
}
