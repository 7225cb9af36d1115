//! Tests an MLflow token whose login by single sign-on has ended.

use runyard_state::entity::SsoSettings;
use runyard_state::{ChangeSso, IssueMlflowToken, RecordSsoLogin, SsoChange};
use runyard_types::{Digest, DurationMs, ProjectName, TimestampMs};

use super::TestClient::{Admin, Token};
use super::*;

const ISSUER: &str = "https://id.example";
const HOUR: DurationMs = DurationMs(3_600_000);

fn login(token_id: &str) -> Command {
    Command::RecordSsoLogin(Box::new(RecordSsoLogin {
        issuer: ISSUER.into(),
        subject: "1".into(),
        preferred_name: "bo".into(),
        groups: ["ml".to_owned()].into(),
        email: None,
        hosted_domain: None,
        token_id: token_id.into(),
        token_hash: Digest::of(b"login"),
    }))
}

/// Registers `token` for MLflow with a submitter's login, which then ends.
fn issue_and_log_out(env: &mut StateFixture, token: &UserToken) {
    let settings = Box::new(SsoSettings {
        issuer: ISSUER.into(),
        client_id: "runyard".into(),
        client_secret: None,
        url: "https://gpu.example".into(),
        groups_claim: "groups".into(),
        scopes: Vec::new(),
        login_ttl: HOUR,
    });
    let grant = Grant { project: None, role: Some(Role::Submitter) };
    for change in [SsoChange::Set(settings), SsoChange::MapGroup { group: "ml".into(), grant }] {
        env.ok(Command::ChangeSso(ChangeSso { change, principal: "ada".into() }));
    }
    env.ok(login("old"));
    env.ok(Command::IssueMlflowToken(IssueMlflowToken {
        id: token.id.as_str().to_owned(),
        hash: token.hash(),
        project: ProjectName::default_project(),
        ttl: HOUR,
        principal: "old".into(),
    }));

    // Requests are checked by the real clock, not the fixture's.
    for (id, end_ms) in [("old", 0), (token.id.as_str(), u64::MAX)] {
        env.state.tokens.get_mut(id).expect("a token").expires_at = Some(TimestampMs(end_ms));
    }
}

#[tokio::test]
async fn token_without_a_login_logs_but_downloads_only_its_users_files() {
    let token = UserToken::generate();
    let world = MlflowFixture::with(|env| issue_and_log_out(env, &token)).await;
    let secret = token.expose();
    let bo = Token(&secret);

    let own = artifact(&world.create_run(bo, json!([])).await, "table");
    world.send(bo, "PUT", &own, "{}").await.ok();
    world.send(bo, "GET", &own, "").await.ok();

    let other = artifact(&world.create_run(Admin, json!([])).await, "table");
    world.send(Admin, "PUT", &other, "{}").await.ok();
    let version = world.register(Admin, "churn", "{}").await;
    let model =
        format!("/api/2.0/mlflow-artifacts/artifacts/registered-models/churn/{version}/MLmodel");
    for path in [&other, &model] {
        assert!(world.send(bo, "GET", path, "").await.is_denied().contains("`runyard login`"));
    }

    world.server.propose(login("new")).await;
    world.send(bo, "GET", &model, "").await.ok();
}
