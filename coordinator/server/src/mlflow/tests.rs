//! Tests the MLflow calls through the coordinator's router and through the agent's tunnel.

mod access;
mod artifacts;
mod cache;
mod continuation;
mod logged_models;
mod logins;
mod registry;
mod runs;
mod stages;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::Request;
use futures::{TryStreamExt as _, stream};
use runyard_agents::tracking_tunnel;
use runyard_proto::agent::{
    TrackRequest, TrackRequestEnd, TrackRequestHead, TrackResponse, track_request, track_response,
};
use runyard_state::entity::Role;
use runyard_state::{Command, Grant, IssueToken, SetUser};
use runyard_test_state::StateFixture;
use runyard_transport::token::UserToken;
use serde_json::{Value, json};
use tower::ServiceExt as _;

use crate::startup::routes;
use crate::testing::{HOST, TestResponse, TestServer};

const PIPELINE: &str =
    "version: 3\nname: digits\nstages:\n  train: { run: x }\n  eval: { run: y }\n";
/// Live workers on node `n1`. `digits-2` is a fork's run.
pub(super) const TRAIN: &str = "digits-1/train.1:0";
pub(super) const EVAL: &str = "digits-1/eval.1:0";
pub(super) const FORK: &str = "digits-2/train.1:0";

/// A coordinator with live stages.
pub(super) struct MlflowFixture {
    pub(super) server: TestServer,
    router: Router,
    calls: Router,
}

/// A client of the fixture.
#[derive(Clone, Copy)]
pub(super) enum TestClient<'a> {
    Admin,
    Token(&'a str),
    /// A worker, through the agent of `n1`.
    Stage(&'a str),
}

/// The status and JSON body of a response, and whether the agent is told to record its metrics.
#[derive(Debug)]
pub(super) struct MlflowAnswer {
    pub(super) status: u16,
    pub(super) text: String,
    pub(super) is_task_metrics: bool,
}

impl MlflowAnswer {
    #[track_caller]
    pub(super) fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.text);
        serde_json::from_str(&self.text).expect("JSON")
    }

    /// Asserts that this is an error in MLflow's form, and returns its message.
    #[track_caller]
    pub(super) fn fails(&self, status: u16, code: &str) -> String {
        let error: Value = serde_json::from_str(&self.text).expect("JSON");
        assert_eq!((self.status, &error["error_code"]), (status, &json!(code)), "{error}");
        error["message"].as_str().expect("a message").to_owned()
    }

    #[track_caller]
    pub(super) fn is_denied(&self) -> String {
        self.fails(403, "PERMISSION_DENIED")
    }

    #[track_caller]
    pub(super) fn is_invalid(&self) -> String {
        self.fails(400, "INVALID_PARAMETER_VALUE")
    }
}

impl MlflowFixture {
    pub(super) async fn new() -> Self {
        Self::with(|_| {}).await
    }

    pub(super) async fn with(change: impl FnOnce(&mut StateFixture)) -> Self {
        let mut env = StateFixture::new();
        env.submitter(Role::Submitter, false);
        env.node("n1", &[]);
        env.submit(PIPELINE);
        env.submit(PIPELINE);
        env.mark_as_fork("digits-2");
        for task in ["digits-1/train", "digits-1/eval", "digits-2/train"] {
            env.queue(task, Vec::new());
            env.place(task, &["n1"]);
        }
        change(&mut env);
        let dir = tempfile::tempdir().expect("a folder");
        let server = TestServer::start_with_state(env.state, dir).await;
        let router = routes::with_auth(&server.ctx, routes::services(&server.ctx));
        Self { router, calls: runyard_mlflow::calls_router(&super::context(&server.ctx)), server }
    }

    /// Creates a user with `role` in `project`, and returns a token.
    pub(super) async fn user(&self, name: &str, role: Role, project: &str) -> String {
        let grant = Grant { project: Some(project.parse().expect("a name")), role: Some(role) };
        let (name, principal) = (name.to_owned(), "ada".to_owned());
        let set = SetUser {
            name: name.clone(),
            grant: Some(grant),
            disabled: None,
            principal: principal.clone(),
        };
        self.server.propose(Command::SetUser(set)).await;
        let token = UserToken::generate();
        let issue = IssueToken {
            id: token.id.as_str().to_owned(),
            user: name,
            hash: token.hash(),
            role: None,
            project: None,
            ttl: None,
            principal,
        };
        self.server.propose(Command::IssueToken(issue)).await;
        token.expose()
    }

    pub(super) async fn http(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Body,
    ) -> TestResponse {
        let mut request = Request::builder().method(method).uri(path).header("host", HOST);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = self.router.clone().oneshot(request.body(body).expect("a request")).await;
        TestResponse::of(response.expect("it answers")).await
    }

    /// Sends a request through the tunnel of `node`. `parts` follow its head.
    pub(super) async fn tunnel(
        &self,
        (node, worker): (&str, &str),
        (method, path): (&str, &str),
        parts: Vec<track_request::Part>,
    ) -> MlflowAnswer {
        let head = track_request::Part::Head(TrackRequestHead {
            project: "default".to_owned(),
            worker: worker.to_owned(),
            method: method.to_owned(),
            path_and_query: path.to_owned(),
            ..TrackRequestHead::default()
        });
        let messages =
            [head].into_iter().chain(parts).map(|part| TrackRequest { part: Some(part) });
        let (node, messages) = (node.parse().expect("a name"), stream::iter(messages.map(Ok)));
        let responses = tracking_tunnel::serve(self.calls.clone(), node, None, messages).await;
        let responses: Vec<TrackResponse> =
            responses.expect("accepted").try_collect().await.expect("complete");
        let mut answer = MlflowAnswer { status: 0, text: String::new(), is_task_metrics: false };
        for part in responses.into_iter().filter_map(|response| response.part) {
            match part {
                track_response::Part::Head(head) => {
                    (answer.status, answer.is_task_metrics) =
                        (head.status as u16, head.is_task_metrics);
                }
                track_response::Part::Body(piece) => {
                    answer.text += &String::from_utf8_lossy(&piece)
                }
            }
        }
        answer
    }

    /// Sends a request to the default project. `path` starts at `/api`.
    pub(super) async fn send(
        &self,
        client: TestClient<'_>,
        method: &str,
        path: &str,
        body: &str,
    ) -> MlflowAnswer {
        let body = Bytes::from(body.to_owned());
        let token = match client {
            TestClient::Admin => &self.server.token,
            TestClient::Token(token) => token,
            TestClient::Stage(worker) => {
                let end = track_request::Part::End(TrackRequestEnd {});
                let parts = vec![track_request::Part::Body(body), end];
                return self.tunnel(("n1", worker), (method, path), parts).await;
            }
        };
        let bearer = format!("Bearer {token}");
        let response = self.http(method, path, &[("authorization", &bearer)], body.into()).await;
        MlflowAnswer { status: response.status, text: response.text, is_task_metrics: false }
    }

    /// Makes a JSON call, such as `POST runs/create`.
    pub(super) async fn call(
        &self,
        client: TestClient<'_>,
        call: &str,
        body: Value,
    ) -> MlflowAnswer {
        let (method, path) = call.split_once(' ').expect("a method");
        self.send(client, method, &format!("/api/2.0/mlflow/{path}"), &body.to_string()).await
    }

    /// Creates a run, and returns its ID.
    pub(super) async fn create_run(&self, client: TestClient<'_>, tags: Value) -> String {
        let made = self.call(client, "POST runs/create", json!({ "tags": tags })).await.ok();
        made["run"]["info"]["run_id"].as_str().expect("an ID").to_owned()
    }

    /// Logs a model with one file, and returns the request that registers it as `name`.
    pub(super) async fn logged(&self, client: TestClient<'_>, name: &str, text: &str) -> Value {
        let run = self.create_run(client, json!([])).await;
        self.send(client, "PUT", &artifact(&run, "model/MLmodel"), text).await.ok();
        json!({ "name": name, "source": format!("runs:/{run}/model") })
    }

    /// Registers a model as MLflow's client does, and returns the version's number.
    pub(super) async fn register(&self, client: TestClient<'_>, name: &str, text: &str) -> String {
        self.call(client, "POST registered-models/create", json!({ "name": name })).await;
        let request = self.logged(client, name, text).await;
        let made = self.call(client, "POST model-versions/create", request).await.ok();
        made["model_version"]["version"].as_str().expect("a number").to_owned()
    }

    pub(super) async fn get(&self, client: TestClient<'_>, call: &str) -> MlflowAnswer {
        self.call(client, &format!("GET {call}"), Value::Null).await
    }

    pub(super) async fn run(&self, id: &str) -> Value {
        let call = format!("GET runs/get?run_id={id}");
        self.call(TestClient::Admin, &call, Value::Null).await.ok()["run"].take()
    }
}

/// Returns the proxy's path for an artifact of a run in the default experiment.
pub(super) fn artifact(run: &str, path: &str) -> String {
    format!("/api/2.0/mlflow-artifacts/artifacts/0/{run}/artifacts/{path}")
}

/// Returns the value for `key` in a list of `{key, value}` objects.
fn value_of<'a>(list: &'a Value, key: &str) -> &'a Value {
    let found = list.as_array().into_iter().flatten().find(|pair| pair["key"] == key);
    found.map_or(&Value::Null, |pair| &pair["value"])
}
