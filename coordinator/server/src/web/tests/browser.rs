//! Sends requests as the web UI does, to a coordinator with all its services.

use axum::Router;
use axum::http::request::Builder;
use runyard_state::entity::Role;
use runyard_state::{Command, Grant, IssueToken, SetUser};
use runyard_transport::token::UserToken;
use runyard_transport::{ClientIdentity, ConnectInfo};
use serde_json::Value;
use tower::ServiceExt as _;

use super::*;
use crate::startup::routes;

pub(super) struct TestBrowser {
    pub(super) server: TestServer,
    router: Router,
}

impl TestBrowser {
    pub(super) fn new(server: TestServer) -> Self {
        let router = routes::with_auth(&server.ctx, routes::services(&server.ctx));
        Self { server, router }
    }

    /// Creates a user with a role in one project, and returns the user's token.
    pub(super) async fn user(&self, name: &str, role: Role, project: &str) -> String {
        let grant = Grant { project: Some(project.parse().expect("a name")), role: Some(role) };
        let (name, principal) = (name.to_owned(), || "ada".to_owned());
        let set = SetUser {
            name: name.clone(),
            grant: Some(grant),
            disabled: None,
            principal: principal(),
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
            principal: principal(),
        };
        self.server.propose(Command::IssueToken(issue)).await;
        token.expose()
    }

    /// Sends a request from the address 10.0.0.7.
    pub(super) async fn send(
        &self,
        request: Builder,
        body: impl Into<Body>,
    ) -> axum::response::Response {
        let peer_addr = "10.0.0.7:4711".parse().expect("an address");
        let info =
            ConnectInfo { peer_addr, identity: ClientIdentity::Anonymous, not_after_ms: None };
        let request = request.header("host", HOST).extension(info).body(body.into());
        self.router.clone().oneshot(request.expect("a request")).await.expect("it answers")
    }

    /// Posts JSON from the web UI's origin, with the rights of `token`.
    pub(super) async fn post(&self, path: &str, token: &str, body: &Value) -> TestResponse {
        let request = Request::post(path)
            .header("origin", format!("https://{HOST}"))
            .header("content-type", "application/json")
            .header("authorization", format!("Bearer {token}"));
        TestResponse::of(self.send(request, body.to_string()).await).await
    }

    pub(super) async fn rpc(&self, method: &str, token: &str, body: &Value) -> TestResponse {
        self.post(&format!("/api/v1/rpc/{method}"), token, body).await
    }
}
