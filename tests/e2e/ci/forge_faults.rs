//! Bad credentials, outages and rate limits of a forge; webhooks from it; and `notify:`.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use runyard_harness::{scored_model_pipeline, scored_model_rows, skip_without, wait_for};
use runyard_test_forge::{MockKind, MockPullRequest, RecordedRequest, WebhookReceiver};

use super::mock_forge::{
    FILE, MAIN, Repository, TIMEOUT, TOKEN, assert_contains, output_of, pipeline,
};
use super::start_cluster;

const PASSES: &str = "  test: { run: \"true\" }\n";

/// Returns the text of all `.log` files under `dir`.
fn logs_under(dir: &Path) -> String {
    let paths = fs_err::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let texts = paths.map(|path| match path.extension() {
        Some(extension) if extension == "log" => fs_err::read_to_string(path).unwrap_or_default(),
        _ => logs_under(&path),
    });
    texts.collect()
}

#[test]
fn wrong_or_expired_credential_is_explained_never_shown_and_loses_nothing() {
    check_bad_credentials(MockKind::GitHub, "hub");
}

#[test]
#[ignore = "long: repeats a test with the other forge"]
fn bad_credential_for_gitlab_is_explained_and_never_shown() {
    check_bad_credentials(MockKind::GitLab, "lab");
}

fn check_bad_credentials(kind: MockKind, name: &str) {
    if skip_without(&["git"]) {
        return;
    }
    let (wrong, renewed) = ("wrong-token-7d793037a076", "second-token-2c26b46b68ff");
    let cluster = start_cluster();
    let file = pipeline(name, "", PASSES);
    let repository = Repository::create(&cluster, kind, name, &[(FILE, &file)]);
    cluster.set_secret("FORGE", wrong);
    let refused = repository.add();
    assert_ne!(refused.code, Some(0), "{refused}");
    assert_contains(&refused.stderr, "runyard secrets set");
    cluster.set_secret("FORGE", TOKEN);
    let added = repository.add().exits(0);

    repository.forge.set_token(renewed);
    repository.push("refs/heads/change", &[]);
    let pull = repository.forge.open_pull_request(MockPullRequest::new("change"));
    let polled = repository.cli(&["repos", "poll", name]).exits(1);
    let shown = repository.cli(&["repos", "get", name]).exits(0);
    assert_contains(&shown.stdout, "credential");
    assert_contains(&shown.stdout, "runyard secrets set");

    cluster.set_secret("FORGE", renewed);
    repository.poll();
    repository.wait_status(pull, "success", &repository.run_of(pull));
    let comment = repository.wait_comment(pull, "succeeded");
    let events = repository.cli(&["events", "-o", "json"]).exits(0);
    let printed = format!("{refused}{added}{polled}{shown}{events}{comment}");
    let logs = logs_under(cluster.root());
    assert_contains(&logs, "failed to poll");
    for token in [wrong, TOKEN, renewed] {
        assert!(!printed.contains(token), "{printed}");
        assert!(!logs.contains(token), "{logs}");
    }
}

#[test]
#[ignore = "long: `ci::gitlab` and the outbox's `queue` tests cover the rules"]
fn run_finishes_during_an_outage_and_its_newest_status_follows() {
    if skip_without(&["git"]) {
        return;
    }
    const WAITS: &str = r#"  test:
    run: while [ ! -e hold/go ]; do sleep 0.1; done
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;
    let cluster = start_cluster();
    let pulls = [(MockKind::GitHub, "hub"), (MockKind::GitLab, "lab")].map(|(kind, name)| {
        let file = cluster.hold().named_in(&pipeline(name, "", WAITS));
        let repository = Repository::connect(&cluster, kind, name, &[(FILE, &file)]);
        let pull = repository.open(MockPullRequest::new("change"), &[]);
        repository.wait_status(pull, "pending", "");
        repository.forge.set_down(true);
        (repository, name, pull)
    });
    cluster.hold().release();
    for (repository, name, pull) in &pulls {
        repository.wait_run(&repository.run_of(*pull), "succeeded");
        wait_for("the failed delivery to be shown", TIMEOUT, || {
            let shown = repository.cli(&["repos", "get", name]).exits(0).stdout;
            if shown.contains("503") { Ok(()) } else { Err(shown) }
        });
        let commit = repository.forge.head(*pull);
        let before = repository.forge.statuses(&commit).len();
        repository.forge.set_down(false);
        repository.wait_status(*pull, "success", "succeeded");
        repository.wait_comment(*pull, "succeeded");
        assert_eq!(repository.forge.statuses(&commit).len(), before + 1);
    }
}

#[test]
#[ignore = "long: the forge's `failures` and the outbox's `queue` tests cover the rules"]
fn delivery_waits_as_long_as_a_rate_limit_asks() {
    check_rate_limit(MockKind::GitHub, "hub");
}

#[test]
#[ignore = "long: repeats a test with the other forge"]
fn delivery_waits_for_a_rate_limit_of_gitlab() {
    check_rate_limit(MockKind::GitLab, "lab");
}

#[test]
fn comment_on_a_public_repository_links_to_a_failed_log_and_quotes_none_of_it() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = start_cluster();
    let file = pipeline("open", "", "  test: { run: \"echo patient-$((40 + 2)); exit 1\" }\n");
    let repository = Repository::connect(&cluster, MockKind::GitHub, "open", &[(FILE, &file)]);
    repository.forge.make_public();

    let pull = repository.open(MockPullRequest::new("fix"), &[]);
    repository.wait_status(pull, "failure", "failed");
    let comment = repository.wait_comment(pull, "logs and examples are only on");
    assert!(comment.contains("exit status 1") && !comment.contains("patient-42"), "{comment}");
}

fn check_rate_limit(kind: MockKind, name: &str) {
    if skip_without(&["git"]) {
        return;
    }
    let (cluster, pause) = (start_cluster(), Duration::from_secs(3));
    let file = pipeline(name, "", PASSES);
    let repository = Repository::connect(&cluster, kind, name, &[(FILE, &file)]);
    let pull = repository.open(MockPullRequest::from_fork("outsider", "fix"), &[]);
    repository.wait_status(pull, "pending", "needs approval");
    repository.wait_comment(pull, "waiting for approval");
    repository.forge.rate_limit_next(1, pause.as_secs());
    let begun = Instant::now();
    repository.cli(&["approve", &repository.run_of(pull)]).exits(0);
    repository.wait_status(pull, "success", "succeeded");
    assert!(begun.elapsed() >= pause, "{:?}", begun.elapsed());
    repository.wait_comment(pull, "succeeded");
}

#[test]
#[ignore = "long: `ci::gitea` and the server's `hooks` tests cover the rules"]
fn only_a_correctly_signed_webhook_starts_a_poll() {
    if skip_without(&["git", "curl"]) {
        return;
    }
    // The example from GitHub's documentation.
    let (secret, body) = ("It's a Secret to Everybody", "Hello, World!");
    let signature = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
    let cluster = start_cluster();
    cluster.set_secret("HOOK", secret);
    let ca = cluster.root().join("webhook-ca.pem");
    fs_err::write(&ca, cluster.cli(cluster.root(), &["cert", "ca"]).exits(0).stdout).expect("a CA");
    for (kind, name, header, proof) in [
        (MockKind::GitHub, "hub", "X-Hub-Signature-256: sha256=", signature),
        (MockKind::GitLab, "lab", "X-Gitlab-Token: ", secret),
    ] {
        let file = pipeline(name, "", PASSES);
        let repository = Repository::connect(&cluster, kind, name, &[(FILE, &file)]);
        repository.cli(&["repos", "set", name, "--webhook-secret", "HOOK"]).exits(0);
        let deliver = |proof: &str| {
            let mut curl = Command::new("curl");
            curl.args(["-sS", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}"]);
            curl.args(["-H", &format!("{header}{proof}"), "-d", body, "--cacert"]).arg(&ca);
            output_of(curl.arg(format!("https://{}/hooks/default/{name}", cluster.address())))
        };
        let commit = repository.push("refs/heads/change", &[]);
        let pull = repository.forge.open_pull_request(MockPullRequest::new("change"));

        assert_eq!(deliver(&"0".repeat(64)), "401");
        assert!(repository.runs_of(&commit).is_empty());
        assert_eq!([deliver(proof), deliver(proof)], ["202", "202"]);
        repository.wait_status(pull, "success", "succeeded");
        assert_eq!(repository.runs_of(&commit).len(), 1);
    }
}

/// Returns the Standard Webhooks signature of a request, as computed by OpenSSL.
fn expected_signature(dir: &Path, key: &str, request: &RecordedRequest) -> String {
    let [id, time] = ["webhook-id", "webhook-timestamp"].map(|name| request.header(name));
    let prefix = format!("{}.{}.", id.expect("an ID"), time.expect("a timestamp"));
    fs_err::write(dir.join("signed"), [prefix.as_bytes(), &request.body].concat()).expect("a file");
    let openssl = |args: &[&str]| output_of(Command::new("openssl").args(args).current_dir(dir));
    openssl(&["dgst", "-sha256", "-hmac", key, "-binary", "-out", "mac", "signed"]);
    format!("v1,{}", openssl(&["base64", "-in", "mac"]))
}

#[test]
fn promotion_and_failure_are_sent_as_slack_text_and_signed_json() {
    if skip_without(&["git", "openssl"]) {
        return;
    }
    const KEYS: &str = "triggers: { push: { branches: main } }
notify:
  - { url: SLACK }
  - { url: HOOK, format: json, signing-key: KEY }
";
    let (cluster, key) = (start_cluster(), "signing-key-b5bb9d8014a0");
    let (slack, hook) = (WebhookReceiver::start(), WebhookReceiver::start());
    cluster.set_secret("SLACK", &slack.url());
    cluster.set_secret("HOOK", &hook.url());
    cluster.set_secret("KEY", key);
    let (file, rows) = (scored_model_pipeline("shop", KEYS), scored_model_rows());
    let files = [(FILE, file.as_str()), ("rows.csv", &rows)];
    let repository = Repository::connect(&cluster, MockKind::GitHub, "shop", &files);
    let assert_sent = |index: usize, title: &str, event: &str| {
        let [text, signed] = [&slack, &hook].map(|receiver| {
            wait_for(title, TIMEOUT, || {
                let delivery = receiver.deliveries().into_iter().nth(index);
                delivery.ok_or_else(|| repository.cli(&["repos", "get", "shop"]).to_string())
            })
        });
        assert_contains(text.json()["text"].as_str().expect("Slack text"), title);
        assert_eq!(signed.json()["event"], event);
        let expected = expected_signature(cluster.root(), key, &signed);
        assert_eq!(signed.header("webhook-signature"), Some(expected.as_str()));
    };
    assert_sent(0, "Model promoted", "model-promoted");

    repository.push(MAIN, &[(FILE, &file.replace("mkdir m", "exit 3"))]);
    repository.poll();
    assert_sent(1, "Run failed", "run-failed");
    assert_eq!([slack.requests().len(), hook.requests().len()], [2, 2]);
    assert!(!logs_under(cluster.root()).contains("secret-path"));
}
