//! Tests the validation of settings, and the service's refusals.

use runyard_proto::v1::fleet_server::Fleet as _;
use runyard_proto::v1::{RepositorySettings, SetSecretRequest};
use runyard_state::entity::{ForgeKind, Role};
use runyard_state::{Command, Grant, IssueToken, SetUser};
use runyard_test_forge::{MockApp, MockForge, MockKind};
use runyard_transport::token::UserToken;
use tonic::Code;

use super::*;
use crate::api::fleet::FleetService;
use crate::testing::TestServer;

fn with_url(url: &str) -> RepositorySettings {
    RepositorySettings { url: url.into(), ..Default::default() }
}

fn on_github() -> RepositorySettings {
    RepositorySettings { credential: "TOKEN".into(), ..with_url("https://github.com/o/r.git") }
}

fn set_request(settings: RepositorySettings) -> SetRepositoryRequest {
    SetRepositoryRequest { name: "ml".into(), settings: Some(settings), ..Default::default() }
}

/// Stores a repository without probing it.
async fn store(server: &TestServer, given: RepositorySettings) {
    let principal = authentication::request_principal(&server.ctx.replicated, &server.request(()))
        .expect("ada");
    let change = RepositoryChange::Add(settings::parse(given).expect("valid settings"));
    let key = parse_key("", "ml").expect("a name");
    change::propose(&server.ctx, principal, &key, change).await.expect("stored");
}

#[test]
fn empty_settings_get_defaults_and_a_known_host_gets_its_forge() {
    let plain = settings::parse(with_url("https://git.example/o/r.git")).expect("valid");
    assert_eq!((plain.forge, plain.api.as_str(), plain.poll_interval.0), (None, "", 30_000));
    assert_eq!(plain.files, ["runyard.yaml"]);
    let files = ["./a.yaml", "a.yaml", "ci/b.yaml"].map(String::from).to_vec();
    let given = RepositorySettings { files, link: "https://gpu.example/".into(), ..on_github() };
    let github = settings::parse(given).expect("valid");
    assert_eq!((github.forge, &*github.api), (Some(ForgeKind::GitHub), "https://api.github.com"));
    assert_eq!(github.files, ["a.yaml", "ci/b.yaml"]);
    assert_eq!(github.web_ui_url, "https://gpu.example");
}

#[test]
fn invalid_settings_name_their_flag_and_never_quote_credentials() {
    type Edit = fn(&mut RepositorySettings);
    let cases: [(Edit, &str); 19] = [
        (|s| s.url = "https://u:hunter2@github.com/o/r".into(), "URL"),
        (|s| s.url = "relative/path".into(), "URL"),
        (|s| s.api = "https://u:hunter2@git.example/api".into(), "--api"),
        (|s| (s.forge, s.api) = ("none".into(), "https://git.example".into()), "--api"),
        (|s| s.forge = "svn".into(), "--forge"),
        (|s| s.credential.clear(), "--credential"),
        (|s| s.credential = "user:hunter2".into(), "--credential"),
        (|s| s.link = "https://gpu.example/?hunter2".into(), "--link"),
        (|s| s.github_app = "ghp_hunter2".into(), "--github-app"),
        (|s| (s.forge, s.github_app) = ("gitea".into(), "1".into()), "--github-app"),
        (|s| s.app_submodules = vec!["lib".into()], "--github-app"),
        (|s| (s.github_app, s.app_submodules) = ("1".into(), vec!["o/lib".into()]), "its owner"),
        (|s| s.poll_ms = 999, "--poll"),
        (|s| s.poll_ms = 86_400_001, "--poll"),
        (|s| s.files = vec!["../a.yaml".into()], "--file"),
        (|s| s.files = vec!["/a.yaml".into()], "--file"),
        (|s| s.files = (0..21).map(|n| format!("{n}.yaml")).collect(), "at most 20"),
        (|s| s.release = vec![String::new()], "--release"),
        (|s| s.release = vec!["v".repeat(256)], "--release"),
    ];
    for (edit, expected) in cases {
        let mut given = on_github();
        edit(&mut given);
        let error = settings::parse(given).expect_err(expected);
        assert!(error.message().contains(expected), "{error}");
        assert!(!error.message().contains("hunter2"), "{error}");
    }
}

#[tokio::test]
async fn refused_add_explains_why_and_stores_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let missing = with_url(&dir.path().join("missing").to_string_lossy());
    let refusal = async |server: &TestServer, settings| {
        let service = RepositoriesService::new(server.ctx.clone());
        let added = service.add_repository(server.request(set_request(settings))).await;
        assert!(server.ctx.replicated.local_view().state.ci.repositories.is_empty());
        added.expect_err("refused").message().to_owned()
    };

    let server = TestServer::new().await;
    let secret = SetSecretRequest {
        name: "TOKEN".into(),
        value: "a long value".into(),
        ..Default::default()
    };
    FleetService::new(server.ctx.clone()).set_secret(server.request(secret)).await.expect("set");
    let with = |credential: &str, branch_secrets: &[&str]| RepositorySettings {
        credential: credential.into(),
        branch_secrets: branch_secrets.iter().map(ToString::to_string).collect(),
        ..missing.clone()
    };
    for (settings, expected) in [
        (with("OTHER", &[]), "`runyard secrets set OTHER`"),
        (with("ghp_hunter2", &[]), "`runyard secrets set NAME`"),
        (with("TOKEN", &["TOKEN"]), "is a credential of this repository"),
        (with("", &[]), "cannot add repository `ml`: "),
    ] {
        let message = refusal(&server, settings).await;
        assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
    }
}

#[tokio::test]
async fn only_a_new_local_path_needs_an_admin_of_all_projects() {
    let server = TestServer::new().await;
    let grant = Some(Grant { project: "default".parse().ok(), role: Some(Role::Admin) });
    let (name, principal) = ("project-admin".to_owned(), "ada".to_owned());
    let user = SetUser { name: name.clone(), grant, disabled: None, principal: principal.clone() };
    server.propose(Command::SetUser(user)).await;
    let token = UserToken::generate();
    let (id, hash) = (token.id.as_str().to_owned(), token.hash());
    let issue =
        IssueToken { id, user: name, hash, role: None, project: None, ttl: None, principal };
    server.propose(Command::IssueToken(issue)).await;
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| with_url(&dir.path().join(name).to_string_lossy());
    let request = |name: &str| {
        let mut request = Request::new(set_request(path(name)));
        let bearer = format!("Bearer {}", token.expose()).parse().expect("a header value");
        request.metadata_mut().insert("authorization", bearer);
        request
    };
    let service = RepositoriesService::new(server.ctx.clone());
    let code = |result: Result<_, Status>| result.expect_err("refused").code();
    assert_eq!(code(service.add_repository(request("a")).await), Code::PermissionDenied);
    store(&server, path("a")).await;
    assert_eq!(code(service.update_repository(request("b")).await), Code::PermissionDenied);
    // The unchanged path is authorized, and then fails its probe.
    assert_eq!(code(service.update_repository(request("a")).await), Code::FailedPrecondition);
}

#[tokio::test]
async fn poll_waits_for_the_poller_and_is_refused_while_paused() {
    let server = TestServer::new().await;
    store(&server, with_url("/srv/ml.git")).await;
    let service = RepositoriesService::new(server.ctx.clone());
    let poll = || {
        let request = RepositoryRequest { name: "ml".into(), ..Default::default() };
        service.poll_repository(server.request(request))
    };
    let statuses = server.ctx.repositories.status_channel(&parse_key("", "ml").expect("a name"));
    let poller = async {
        statuses
            .subscribe()
            .wait_for(|status| status.polls_requested == 1)
            .await
            .expect("a request");
        statuses.send_modify(|status| (status.poll_requests_served, status.polled_ms) = (1, 7));
    };
    let polled = tokio::join!(poll(), poller).0.expect("polled").into_inner();
    assert_eq!((polled.polled_ms, polled.polling), (7, false));

    let pause = PauseRepositoryRequest { name: "ml".into(), paused: true, ..Default::default() };
    service.pause_repository(server.request(pause)).await.expect("paused");
    let error = poll().await.expect_err("paused");
    assert!(error.message().contains("`runyard repos resume ml`"), "{error}");
}

#[tokio::test]
async fn run_started_by_hand_has_nothing_to_approve() {
    let server = TestServer::new().await;
    let request = ApproveRunRequest { run: server.submit("a change").await, ..Default::default() };
    let service = RepositoriesService::new(server.ctx.clone());
    let error = service.approve_run(server.request(request)).await.expect_err("refused");
    assert_eq!(error.code(), Code::FailedPrecondition);
    assert!(error.message().ends_with("it waits for nobody"), "{error}");
}

#[tokio::test]
async fn fork_that_changes_a_gate_is_explained_and_needs_two_approvals() {
    use runyard_proto::v1::runs_server::Runs as _;
    use runyard_proto::v1::{GetRunRequest, WhyRequest};
    use runyard_state::entity::{Approval, PullRequestOrigin, RunTrigger, TriggerEvent};

    let server = TestServer::new().await;
    store(&server, on_github()).await;
    let uid = runyard_types::Uid(ulid::Ulid::generate());
    let mut submit = runyard_test_state::submission(crate::testing::PIPELINE, uid);
    let Command::SubmitRun(run) = &mut submit else { panic!("not a submission") };
    run.policy.no_promote = Some("it is for a pull request".into());
    run.policy.trigger = Some(Box::new(RunTrigger {
        repository: "ml".parse().expect("a name"),
        file: "runyard.yaml".into(),
        git_ref: "refs/pull/7/head".into(),
        commit: "c".repeat(40),
        event: TriggerEvent::PullRequest(PullRequestOrigin {
            number: 7,
            base: "main".into(),
            fork: true,
            approval: Approval::Pending,
            changed_gates: vec!["gate".parse().expect("a name")],
            ..Default::default()
        }),
        status_name: "runyard/digits".into(),
        withheld_secrets: Default::default(),
        warnings: Vec::new(),
    }));
    server.propose(submit).await;

    let runs = crate::api::runs::RunsService::new(server.ctx.clone());
    let why = WhyRequest { target: "digits-1".into(), ..Default::default() };
    let why = runs.why(server.request(why)).await.expect("explained").into_inner();
    assert_eq!(why.next, "runyard approve digits-1");
    let pending = async || {
        let request = GetRunRequest { run: "digits-1".into(), ..Default::default() };
        let run = runs.get(server.request(request)).await.expect("found").into_inner();
        (!run.waiting_for.is_empty(), run.trigger.expect("a trigger").awaits_gate_approval)
    };
    let service = RepositoriesService::new(server.ctx.clone());
    let approve = async || {
        let request = ApproveRunRequest { run: "digits-1".into(), ..Default::default() };
        service.approve_run(server.request(request)).await.map(Response::into_inner)
    };
    assert_eq!(pending().await, (true, true));
    let first = approve().await.expect("approved");
    assert_eq!((&*first.approved, first.pending_gates), ("run", vec!["gate".to_owned()]));
    assert_eq!(pending().await, (false, true));
    assert_eq!(approve().await.expect("approved").approved, "gates");
    assert_eq!(pending().await, (false, false));
    let error = approve().await.expect_err("nothing is left");
    assert!(error.message().contains("ada has already approved"), "{error}");
}

#[tokio::test]
async fn github_app_reads_the_repository_by_git_and_by_api() {
    if runyard_testkit::skip_without(&["git", "openssl"]) {
        return;
    }
    let (server, forge) = (TestServer::new().await, MockForge::start(MockKind::GitHub, "unused"));
    forge.add_empty_commit("refs/heads/main");
    let value = MockApp::key_pem().into();
    let secret = SetSecretRequest { name: "KEY".into(), value, ..Default::default() };
    FleetService::new(server.ctx.clone()).set_secret(server.request(secret)).await.expect("set");
    let add = async |id: &str| {
        let given = RepositorySettings {
            forge: "github".into(),
            credential: "KEY".into(),
            github_app: id.into(),
            ..with_url(&forge.clone_url())
        };
        let ada = authentication::request_principal(&server.ctx.replicated, &server.request(()));
        Box::pin(change::add(&server.ctx, ada.expect("ada"), set_request(given))).await
    };

    let refused = add("").await.expect_err("a key is no token");
    assert!(refused.message().contains("--github-app") && forge.requests().is_empty(), "{refused}");
    add(MockApp::ID).await.expect("added");
}
