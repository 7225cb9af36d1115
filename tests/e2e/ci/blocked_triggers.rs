//! Tests that a trigger which cannot start its run sets a status, notifies once, and shows in `doctor`.

use runyard_harness::{skip_without, wait_for, write_files};
use runyard_test_forge::{MockKind, MockPullRequest, WebhookReceiver};

use super::mock_forge::{FILE, MAIN, Repository, TIMEOUT, TOKEN, assert_contains};
use super::start_cluster;

const PIPELINE: &str = r#"version: 3
name: tune
triggers: { push: { branches: [main] }, model: [base@stable] }
notify: { url: CHAT, events: [run-failed] }
stages:
  work:
    resources: { cpu: 0.1 }
    inputs: { base: "model://base@stable" }
    run: "true"
"#;

#[test]
fn invalid_file_and_refused_credential_are_each_reported_once() {
    if skip_without(&["git"]) {
        return;
    }
    let (cluster, chat) = (start_cluster(), WebhookReceiver::start());
    cluster.set_secret("CHAT", &chat.url());
    let move_alias = |weights: &str| {
        let folder = cluster.folder("base");
        write_files(&folder, &[("weights", weights)]);
        cluster.cli(&folder, &["models", "add", "base", ".", "--alias", "stable"]).exits(0);
    };
    move_alias("one");
    let repository = Repository::connect(&cluster, MockKind::GitHub, "tune", &[(FILE, PIPELINE)]);
    let notification = |index: usize| {
        let delivery = wait_for("a notification", TIMEOUT, || {
            chat.deliveries().into_iter().nth(index).ok_or_else(|| "none".to_owned())
        });
        delivery.json()["text"].to_string()
    };
    let doctor = || repository.cli(&["doctor", "-o", "json"]).stdout;

    // The file's last valid version says whom to notify.
    let broken = repository.push(MAIN, &[(FILE, "version: [")]);
    move_alias("two");
    repository.poll();
    assert_contains(&notification(0), "the push to main cannot start");
    assert_contains(&doctor(), "the data trigger cannot start runyard.yaml");
    for context in ["runyard/tune (push)", "runyard/tune (data)"] {
        wait_for(context, TIMEOUT, || match repository.forge.status(&broken, context) {
            Some(status) if status.state == "failure" => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    let repaired = repository.push(MAIN, &[(FILE, PIPELINE)]);
    repository.poll();
    let shown = repository.cli(&["repos", "get", "tune", "-o", "json"]).exits(0).json();
    assert!(shown["blocked"].as_array().is_none_or(Vec::is_empty), "{shown}");

    // While the newest commit is unknown, new data must not run the last one that was fetched.
    repository.forge.set_token("renewed-token-0d4e");
    let unseen = repository.push(MAIN, &[("notes", "1")]);
    move_alias("three");
    for _ in 0..2 {
        repository.cli(&["repos", "poll", "tune"]).exits(1);
    }
    assert_contains(&notification(1), "polling fails");
    assert_contains(&doctor(), "runyard secrets set FORGE");
    let elsewhere = repository.cli(&["doctor", "--project", "elsewhere"]).stdout;
    let finding = elsewhere.lines().find(|line| line.contains(": tune: "));
    assert!(finding.is_some_and(|line| line.starts_with("! repositories")), "{elsewhere}");
    assert_contains(&elsewhere, "runyard secrets set FORGE --project ");

    repository.forge.set_token(TOKEN);
    repository.cli(&["repos", "poll", "tune"]);
    assert_eq!([&repaired, &unseen].map(|commit| repository.runs_of(commit).len()), [1, 2]);
    let events = repository.cli(&["events", "-o", "json"]).exits(0).stdout;
    assert_eq!(events.matches("trigger.blocked").count(), 2, "{events}");

    // Concurrent changes of different settings are both kept.
    let changes = [["--poll", "2h"], ["--link", "https://ui.example"]].map(|[flag, value]| {
        cluster.cli_begun(cluster.root(), &["repos", "set", "tune", flag, value])
    });
    for change in changes {
        assert!(change.wait_with_output().status.success());
    }
    let shown = repository.cli(&["repos", "get", "tune", "-o", "json"]).exits(0).stdout;
    assert!(shown.contains("7200000") && shown.contains("ui.example"), "{shown}");

    let remove = |secret| repository.cli(&["secrets", "rm", secret]).exits(0).stderr;
    assert_contains(&remove("CHAT"), "of repository tune needs it for notifications");
    assert_contains(&remove("FORGE"), "repository tune cannot be polled");
}

#[test]
fn file_of_an_older_version_is_reported_and_its_conversion_needs_approval() {
    if skip_without(&["git"]) {
        return;
    }
    let (cluster, chat) = (start_cluster(), WebhookReceiver::start());
    cluster.set_secret("CHAT", &chat.url());
    let file = "version: 3\nname: old\ntriggers: { push: { branches: [main] }, pull_request: {} }\n\
                notify: { url: CHAT, events: [run-failed] }\n\
                stages: { work: { run: 'true', resources: { cpu: 0.1 } } }\n";
    let repository = Repository::connect(&cluster, MockKind::GitHub, "old", &[(FILE, file)]);
    let remedy = "write `version: 3`";

    let old = repository.push(MAIN, &[(FILE, &file.replace("version: 3", "version: 2"))]);
    repository.poll();
    let delivery = wait_for("a notification", TIMEOUT, || {
        chat.deliveries().into_iter().next().ok_or_else(|| "none".to_owned())
    });
    assert_contains(&delivery.json()["text"].to_string(), "is not supported; write");
    wait_for("a status", TIMEOUT, || match repository.forge.status(&old, "runyard/old (push)") {
        Some(status) if status.state == "failure" => Ok(()),
        other => Err(format!("{other:?}")),
    });

    let unconverted = repository.open(MockPullRequest::new("other"), &[("notes", "1")]);
    assert_eq!(repository.wait_status(unconverted, "failure", "").context, "runyard/old");
    repository.wait_comment(unconverted, remedy);

    // The base's gates are unknown, so the pull request could have weakened them.
    let converted = repository.open(MockPullRequest::new("convert"), &[(FILE, file)]);
    let run = repository.run_of(converted);
    repository.wait_comment(converted, "succeeded, waiting for approval");
    repository.cli(&["approve", &run]).exits(0);
    assert_eq!(repository.wait_status(converted, "success", &run).context, "runyard/old");
}
