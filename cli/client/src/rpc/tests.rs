//! Tests of the RPC client against the fake coordinator.

use std::time::Duration;

use runyard_errors::{CliErrorKind, ExitOutcome};
use runyard_fake_coordinator::{FakeCoordinator, FakeScript};
use runyard_output::PrinterOptions;
use runyard_testkit::{close_listener, within};
use runyard_transport::retry::not_executed_status;
use runyard_transport::task;
use tokio::net::{TcpListener, TcpStream};
use tonic::{Code, Status};

use super::*;

fn client_of(fake: &FakeCoordinator) -> Client {
    Client::from_channel(fake.channel.clone(), None, "default")
}

/// Serves `fake` over TLS, and returns settings whose first address refuses connections.
async fn tls_connection(fake: &FakeCoordinator, token: &UserToken) -> ConnectionConfig {
    let (address, ca) = fake.serve_over_tls().await;
    ConnectionConfig {
        addresses: vec!["127.0.0.1:1".into(), address],
        ca: vec![ca],
        token: Some(token.clone()),
        origin: "a test".into(),
        context: None,
        is_dev: false,
        is_stopped_dev: false,
    }
}

fn run(name: &str, state: &str) -> v1::Run {
    v1::Run { name: name.into(), state: state.into(), ..Default::default() }
}

fn record(offset: u64, data: &str) -> Result<v1::LogRecord, Status> {
    let data = bytes::Bytes::copy_from_slice(data.as_bytes());
    Ok(v1::LogRecord { worker: "d-1/t.1:0".into(), offset, data, ..Default::default() })
}

#[tokio::test]
async fn retried_submission_keeps_its_idempotency_key() {
    let failures = [Status::unavailable("no leader"), Status::unavailable("no leader")];
    let script = FakeScript { submit_failures: failures.into(), ..FakeScript::default() };
    let fake = FakeCoordinator::start(script).await;
    let request =
        v1::SubmitRequest { idempotency_key: new_idempotency_key(), ..Default::default() };
    let answer = client_of(&fake).submit(request.clone()).await.expect("third time lucky");
    assert_eq!(answer.run, "d-1");
    let submissions = fake.script().submissions.clone();
    assert_eq!(submissions.len(), 3);
    assert!(submissions.iter().all(|one| one.idempotency_key == request.idempotency_key));
}

/// Submits a request that has no idempotency key of its own.
async fn submit(client: Client) -> Result<tonic::Response<v1::SubmitResponse>, Status> {
    client.runs().submit(v1::SubmitRequest::default()).await
}

#[tokio::test]
async fn f17_retries_of_a_write_share_one_idempotency_key() {
    let lost = [Status::unavailable("its leader was lost")];
    let fake = FakeCoordinator::start(FakeScript {
        submit_failures: lost.into(),
        ..FakeScript::default()
    })
    .await;
    for _ in 0..2 {
        client_of(&fake).write(submit).await.expect("answered");
    }
    let keys = fake.script().keys.clone();
    assert_eq!(keys.len(), 3);
    assert!(keys[0] == keys[1] && keys[1] != keys[2], "{keys:?}");
}

#[tokio::test]
async fn non_idempotent_request_is_retried_only_if_not_executed() {
    let failures =
        [not_executed_status("nobody leads"), Status::unavailable("its leader was lost")];
    let fake = FakeCoordinator::start(FakeScript {
        submit_failures: failures.into(),
        ..FakeScript::default()
    })
    .await;
    let failed =
        retry_if_not_executed(|| submit(client_of(&fake))).await.expect_err("it may be done");
    assert!(failed.message().contains("was lost"), "{failed}");
    assert_eq!(fake.script().submissions.len(), 2);
}

#[tokio::test]
async fn rejected_request_is_not_retried() {
    let refused = Status::new(Code::InvalidArgument, "stage `train` asks for 8 GPUs");
    let script = FakeScript { submit_failures: [refused].into(), ..FakeScript::default() };
    let fake = FakeCoordinator::start(script).await;
    let error =
        client_of(&fake).submit(v1::SubmitRequest::default()).await.expect_err("is refused");
    assert_eq!(error.kind, CliErrorKind::Usage);
    assert!(error.message().contains("8 GPUs"));
    assert_eq!(fake.script().submissions.len(), 1);
}

#[tokio::test]
async fn bearer_token_is_sent_with_request() {
    let fake = FakeCoordinator::start(FakeScript::default()).await;
    let token = UserToken::generate();
    let client = Client::from_channel(fake.channel.clone(), Some(&token), "default");
    client.submit(v1::SubmitRequest::default()).await.expect("works");
    assert_eq!(fake.script().authorization, [format!("Bearer {}", token.expose())]);
}

#[tokio::test]
async fn log_stream_resumes_after_disconnect() {
    let logs = [
        vec![record(0, "one\n"), record(4, "tw"), Err(Status::unavailable("failover"))],
        vec![Err(Status::unavailable("still none"))],
        vec![record(0, "one\ntwo\n"), record(8, "three\n")],
    ];
    let fake =
        FakeCoordinator::start(FakeScript { logs: logs.into(), ..FakeScript::default() }).await;
    let mut log =
        client_of(&fake).logs(v1::LogsRequest { target: "d-1".into(), ..Default::default() });
    let mut text = String::new();
    while let Some(record) = log.next().await.expect("survives breaks") {
        text.push_str(&String::from_utf8_lossy(&record.data));
    }
    assert_eq!(text, "one\ntwo\nthree\n");
}

#[tokio::test]
async fn log_permission_error_is_not_retried() {
    let logs = [vec![Err(Status::permission_denied("needs the role viewer"))]];
    let fake =
        FakeCoordinator::start(FakeScript { logs: logs.into(), ..FakeScript::default() }).await;
    let mut log = client_of(&fake).logs(v1::LogsRequest::default());
    assert_eq!(log.next().await.expect_err("is refused").kind, CliErrorKind::Auth);
}

#[tokio::test]
async fn follow_yields_run_states_and_log_then_ends() {
    let states = [run("d-1", "queued"), run("d-1", "running"), run("d-1", "succeeded")];
    let logs = [vec![record(0, "hello\n")]];
    let script = FakeScript { states: states.into(), logs: logs.into(), ..FakeScript::default() };
    let fake = FakeCoordinator::start(script).await;
    let (mut seen, mut text) = (Vec::new(), String::new());
    let mut follow = client_of(&fake).follow("d-1");
    while let Some(happening) = follow.next().await {
        match happening.expect("no error") {
            RunUpdate::Run(run) => seen.push(run.state),
            RunUpdate::Log(record) => text.push_str(&String::from_utf8_lossy(&record.data)),
            RunUpdate::WaitReason(_) => panic!("it begins at once"),
        }
    }
    assert_eq!(seen, ["queued", "running", "succeeded"]);
    assert_eq!(text, "hello\n");
}

#[tokio::test]
async fn follow_reports_wait_reason_for_queued_run() {
    let task = v1::Task { state: "queued".into(), ..Default::default() };
    let stage = v1::Stage { name: "t".into(), tasks: vec![task], ..Default::default() };
    let queued = v1::Run { stages: vec![stage], ..run("d-1", "queued") };
    let why = v1::WhyResponse { task: "d-1/t".into(), ..Default::default() };
    let script = FakeScript { states: [queued].into(), why: Some(why), ..FakeScript::default() };
    let fake = FakeCoordinator::start(script).await;
    let mut follow = client_of(&fake).follow_state("d-1");
    let told = async {
        loop {
            if let RunUpdate::WaitReason(why) =
                follow.next().await.expect("more").expect("no error")
            {
                return why.task;
            }
        }
    };
    assert_eq!(within("the wait reason", Duration::from_secs(60), told).await, "d-1/t");
}

#[tokio::test]
async fn wait_timeout_is_pending_and_run_states_map_to_exit_codes() {
    let fake = FakeCoordinator::start(FakeScript {
        states: [run("d-1", "running")].into(),
        ..FakeScript::default()
    })
    .await;
    let limit = Some(Duration::from_millis(200));
    let error = client_of(&fake).wait_for_run("d-1", limit).await.expect_err("is not over");
    assert_eq!(error.kind, CliErrorKind::Pending);
    for (state, code) in
        [("succeeded", 0), ("failed", 1), ("error", 1), ("cancelled", 2), ("running", 8)]
    {
        assert_eq!(
            client_of(&fake).run_exit_outcome(&run("d-1", state)).await.expect("known"),
            ExitOutcome(code)
        );
    }
}

#[test]
fn gates_have_exit_codes_of_their_own() {
    let gate = |verdict: &str, decision: &str| {
        let (verdict, decision) = (verdict.into(), decision.into());
        gate_exit_outcome(&v1::GateView { verdict, decision, ..Default::default() }).0
    };
    assert_eq!(gate("pass", "promoted"), 0);
    assert_eq!(gate("fail", "rejected"), 7);
    assert_eq!(gate("cannot_test", "rejected"), 7);
    assert_eq!(gate("inconclusive", "rejected"), 9);
    assert_eq!(gate("inconclusive", "approved"), 0);
    assert_eq!(gate("inconclusive", "waiting"), 8);
    assert_eq!((gate("pass", "waiting"), gate("pass", "refused")), (8, 7));
    assert_eq!(gate("inconclusive", "refused"), 7, "a person said no");
}

#[tokio::test]
async fn run_target_resolves_names_last_alias_and_uid_prefixes() {
    let listed = |name: &str, uid: &str, created_ms| v1::Run {
        uid: uid.into(),
        created_ms,
        ..run(name, "succeeded")
    };
    let runs = vec![
        listed("d-3", "01KAAAAAAAAAAAAAAAAAAAAAA3", 30),
        listed("d-2", "01KBBBBBBBBBBBBBBBBBBBBBB2", 20),
        listed("d-1", "01KBBCCCCCCCCCCCCCCCCCCCC1", 10),
    ];
    let fake =
        FakeCoordinator::start(FakeScript { listed_runs: runs, ..FakeScript::default() }).await;
    let key = |text: &'static str| async {
        client_of(&fake).resolve_target(text).await.map(|target| target.key())
    };
    assert_eq!(key("d-9/train[3].2").await.expect("is a name"), "d-9/train[3].2");
    assert_eq!(key("@last/train").await.expect("there is one"), "d-3/train");
    assert_eq!(key("01kbbc").await.expect("is unique, on the second page"), "d-1");
    let several = key("01KBB").await.expect_err("is not unique");
    assert!(several.kind == CliErrorKind::Usage && several.render().contains("d-2, d-1"));
    assert_eq!(key("01KZ").await.expect_err("is none").kind, CliErrorKind::NotFound);
    assert_eq!(key("no run").await.expect_err("is none").kind, CliErrorKind::Usage);
    let (_, two) = client_of(&fake).list_runs(true, 2).await.expect("lists");
    assert_eq!(two.len(), 2);
}

#[tokio::test]
async fn refused_connection_is_unreachable_error() {
    let endpoint = tonic::transport::Endpoint::from_static("http://127.0.0.1:1");
    let client = Client::from_channel(endpoint.connect_lazy(), None, "default");
    let answer: Result<v1::Run> = super::retry::retry_for(Duration::from_millis(100), || {
        let mut runs = client.runs();
        async move { runs.get(v1::GetRunRequest::default()).await }
    })
    .await;
    assert_eq!(answer.expect_err("nobody is there").kind, CliErrorKind::Unreachable);
}

#[tokio::test]
async fn client_waits_for_single_local_coordinator_to_restart() {
    let fake = FakeCoordinator::start(FakeScript::default()).await;
    let connection = tls_connection(&fake, &UserToken::generate()).await;
    let served = connection.addresses[1].clone();
    // No other test binds a port on this address.
    let free = TcpListener::bind("127.0.0.9:0").await.expect("binds");
    let address = free.local_addr().expect("is bound");
    close_listener(free);
    drop(task::spawn("late", async move {
        // Real time is the input: the restart takes this long.
        tokio::time::sleep(Duration::from_millis(300)).await;
        let listener = TcpListener::bind(address).await.expect("it is free");
        while let Ok((mut caller, _)) = listener.accept().await {
            let mut there = TcpStream::connect(&served).await.expect("it serves");
            let relay = async move { tokio::io::copy_bidirectional(&mut caller, &mut there).await };
            drop(task::spawn("relay", relay));
        }
    }));
    let connection = ConnectionConfig { addresses: vec![address.to_string()], ..connection };
    let printer = Printer::new(PrinterOptions::default());
    let client =
        Client::connect_with_retry(&connection, "default", &printer).await.expect("it is back");
    client.submit(v1::SubmitRequest::default()).await.expect("works");
}

#[tokio::test]
async fn client_trusts_only_cluster_ca_and_tries_all_addresses() {
    let fake = FakeCoordinator::start(FakeScript::default()).await;
    let token = UserToken::generate();
    let connection = tls_connection(&fake, &token).await;
    let client = Client::connect(&connection, "default").await.expect("the second address answers");
    client.submit(v1::SubmitRequest::default()).await.expect("works");
    assert_eq!(fake.script().authorization, [format!("Bearer {}", token.expose())]);

    let now = std::time::SystemTime::now();
    let other = runyard_transport::ca::Ca::create("other", now).expect("a CA");
    let addresses = connection.addresses[1..].to_vec();
    let stranger =
        ConnectionConfig { addresses, ca: vec![other.certificate().clone()], ..connection };
    let error = Client::connect(&stranger, "default").await.expect_err("another group");
    assert_eq!(error.kind, CliErrorKind::Auth, "{}", error.render());
    assert_eq!(fake.script().authorization.len(), 1, "a19: the token was not sent");
}
