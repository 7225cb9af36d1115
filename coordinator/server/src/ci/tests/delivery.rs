//! Tests the delivery loop against a mock forge and local webhook receivers.

use std::time::Duration;

use runyard_encryption::{encrypt_secret_with_nonce, generate_nonce};
use runyard_pipeline::SecretName;
use runyard_state::entity::{
    ForgeKind, PullRequestOrigin, RepositorySettings, RunTrigger, SubmittedFile,
    TriggerDeclaration, TriggerEvent,
};
use runyard_state::{
    AddDatasetVersion, CancelRun, ChangeRepository, Command, DataTriggerChange, FailTask,
    RepositoryChange, Resolution, ResolveTasks, STATE_VERSION, SetSecret, VersionContent,
};
use runyard_test_forge::{MockForge, MockKind, MockPullRequest, WebhookReceiver};
use runyard_test_state::{StateFixture, submission, task};
use runyard_testkit::wait_for_async;
use runyard_types::{Cause, Digest, DurationMs, ProjectName, Uid};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::testing::{PIPELINE, TestServer};

fn project() -> ProjectName {
    ProjectName::default_project()
}

/// Starts a leader that delivers its outbox until the guard is dropped.
async fn start(env: StateFixture) -> (TestServer, DropGuard) {
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start_with_state(env.state, dir).await;
    let stop = CancellationToken::new();
    drop(runyard_transport::task::spawn(
        "outbox",
        runyard_ci::outbox::run(crate::ci::context(&server.ctx), stop.clone()),
    ));
    (server, stop.drop_guard())
}

async fn set_secret(server: &TestServer, name: &str, value: &str) {
    let (project, name) = (project(), SecretName::new(name).expect("a name"));
    let view = server.ctx.replicated.local_view();
    let key = server.ctx.identity.encryption_key_for_state(&view.state).expect("a key");
    let nonce = generate_nonce().expect("random bytes");
    let sealed = encrypt_secret_with_nonce(nonce, &key, &project, &name, value.as_bytes());
    let (sealed, principal) = (sealed.expect("it is encrypted"), "ops".to_owned());
    server
        .propose(Command::SetSecret(SetSecret {
            project,
            name,
            ciphertext: sealed,
            key_number: 0,
            principal,
        }))
        .await;
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let poll = async || condition().then_some(()).ok_or_else(|| "not yet".to_owned());
    wait_for_async(what, Duration::from_secs(25), poll).await;
}

#[tokio::test]
async fn status_and_one_comment_follow_the_run_once_the_token_is_right() {
    let forge = MockForge::start(MockKind::GitHub, "right");
    forge.add_empty_commit("refs/heads/topic");
    let number = forge.open_pull_request(MockPullRequest::new("topic"));
    let commit = forge.head(number);
    let settings = RepositorySettings {
        url: forge.clone_url(),
        forge: Some(ForgeKind::GitHub),
        api: forge.api_url(),
        credential: SecretName::new("TOKEN").ok(),
        github_app: None,
        ssh_key: None,
        webhook_secret: None,
        poll_interval: DurationMs(30_000),
        files: vec!["runyard.yaml".into()],
        release_refs: Vec::new(),
        branch_secrets: Default::default(),
        web_ui_url: String::new(),
    };
    let repository = (project(), "ml".parse().expect("a name"));
    let mut env = StateFixture::new();
    env.state.version = STATE_VERSION;
    env.ok(Command::ChangeRepository(Box::new(ChangeRepository {
        repository: repository.clone(),
        change: RepositoryChange::Add(settings),
        principal: "ops".into(),
    })));
    let key = Uid(ulid::Ulid::generate());
    let Command::SubmitRun(mut run) = submission(PIPELINE, key) else { panic!("not a run") };
    run.policy.trigger = Some(Box::new(RunTrigger {
        repository: repository.1.clone(),
        file: "runyard.yaml".into(),
        git_ref: format!("refs/pull/{number}/head"),
        commit: commit.clone(),
        event: TriggerEvent::PullRequest(PullRequestOrigin { number, ..Default::default() }),
        status_name: "runyard/digits".into(),
        withheld_secrets: Default::default(),
        warnings: Vec::new(),
    }));
    let (server, _stop) = start(env).await;
    set_secret(&server, "TOKEN", "wrong").await;
    server.propose(Command::SubmitRun(run)).await;
    let has_problem = || server.ctx.repositories.status(&repository).delivery_problem.is_some();
    wait_until("the problem is shown", has_problem).await;

    let shows = |state: &str, words: &str| {
        forge.status(&commit, "runyard/digits").is_some_and(|status| status.state == state)
            && matches!(&forge.comments(number)[..], [only] if only.body.contains(words))
            && server.ctx.replicated.local_view().state.ci.outbox.is_empty()
    };
    set_secret(&server, "TOKEN", "right").await;
    wait_until("the queued run is reported", || shows("pending", ": queued")).await;
    assert!(!has_problem());
    let (run, reason) = ("digits-1".parse().expect("a run"), String::new());
    let cancel = CancelRun { project: project(), run, reason, principal: "ops".into() };
    server.propose(Command::CancelRun(cancel)).await;
    wait_until("the end is reported", || shows("error", "It was cancelled by ops")).await;
}

#[tokio::test]
async fn hanging_webhook_does_not_delay_one_whose_secret_is_set_late() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let receiver = WebhookReceiver::start();
    let mut env = StateFixture::new();
    env.state.version = STATE_VERSION;
    env.model();
    env.submit(
        "version: 3\nname: dl\nnotify: [{ url: HANGS }, { url: WORKS }]\n\
         stages: { s: { deploy: { name: digits, model: digits@1, run: x } } }\n",
    );
    let items = vec![(task("dl-1/s"), Resolution::Begin { inputs: Vec::new() })];
    env.ok(Command::ResolveTasks(ResolveTasks { items }));
    let (server, _stop) = start(env).await;
    let address = silent.local_addr().expect("an address");
    set_secret(&server, "HANGS", &format!("http://{address}/")).await;
    let failure = FailTask { task: task("dl-1/s"), cause: Cause::Failure, reason: "no".into() };
    server.propose(Command::FailTask(failure)).await;
    set_secret(&server, "WORKS", &receiver.url()).await;
    let waiting = || server.ctx.replicated.local_view().state.ci.outbox.size();
    wait_until("one notification is delivered", || waiting() == 1).await;
    let [request] = &receiver.requests()[..] else { panic!("not exactly one request") };
    let text = request.json()["text"].to_string();
    assert!(text.contains("Run failed: <https://gpu.example:7443/#/runs/dl-1|dl-1>"), "{text}");
}

#[tokio::test]
async fn data_trigger_whose_stored_file_is_refused_notifies_with_the_remedy() {
    // Under version 3, this file also has a misplaced `args`.
    const STORED: &str = "version: 1
name: nightly
params: { lr: 1 }
triggers: { dataset: [clicks] }
notify: { url: CHAT, events: [run-failed] }
stages: { train: { run: train | tee log, args: flags } }
";
    let text = notification_about_stored_file(STORED, &STORED.replace(" | tee log", "")).await;
    assert!(text.contains("version: 3") && text.contains("submit the pipeline again"), "{text}");
}

#[tokio::test]
async fn data_trigger_whose_stored_file_lacks_a_required_key_notifies() {
    const VALID: &str = "version: 3
name: nightly
triggers: { dataset: [clicks] }
notify: { url: CHAT, events: [run-failed] }
stages:
  eu: { deploy: { name: eu, tier: production, model: m@champion, run: serve $PORT } }
  us: { needs: eu, deploy: { name: us, model: m@champion, run: serve $PORT } }
";
    let text =
        notification_about_stored_file(&VALID.replace("tier: production, ", ""), VALID).await;
    assert!(text.contains("tier") && text.contains("submit the pipeline again"), "{text}");
}

/// Fires a data trigger whose file is `stored`, and returns the notification that it starts no run.
/// `valid` is that file as the parser accepts it.
async fn notification_about_stored_file(stored: &str, valid: &str) -> String {
    let mut env = StateFixture::new();
    let converted = runyard_test_state::pipeline(valid);
    let declaration = TriggerDeclaration::from_pipeline(&converted).expect("a trigger");
    let file =
        SubmittedFile { name: "runyard.yaml".into(), text: stored.into(), params: [].into() };
    env.submit_with("version: 3\nname: nightly\nstages: { train: { run: x } }\n", |run| {
        run.data_trigger = Some(DataTriggerChange::Declare(declaration, file));
    });
    env.ok(Command::AddDatasetVersion(Box::new(AddDatasetVersion {
        project: project(),
        dataset: "clicks".parse().expect("a name"),
        content: VersionContent { root: Digest::of(b"rows"), bytes: 1, files: 1 },
        in_place: None,
        base: None,
        message: String::new(),
        principal: "ann".into(),
    })));

    let receiver = WebhookReceiver::start();
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start_with_state(env.state, dir).await;
    set_secret(&server, "CHAT", &receiver.url()).await;
    let stop = CancellationToken::new();
    runyard_ci::start(&crate::ci::context(&server.ctx), &TaskTracker::new(), &stop);
    let _stop = stop.drop_guard();

    wait_until("the notification is delivered", || !receiver.requests().is_empty()).await;
    let view = server.ctx.replicated.local_view();
    assert_eq!(
        (view.state.data_triggers.triggers.iter().count(), view.state.runs.iter().count()),
        (1, 1)
    );
    receiver.requests()[0].json()["text"].to_string()
}
