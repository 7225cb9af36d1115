//! Connects a release's repository to a mock forge, delivers its outbox, and pushes to it.

use std::process::Command;

use runyard_harness::{skip, skip_without, wait_for};
use runyard_test_forge::{MockForge, MockKind, WebhookReceiver};

use crate::clock::{find_libfaketime, set_clock_to_recording};
use crate::cluster::{RecordedCluster, TIMEOUT, set_version_3};
use crate::release::Release;

const TOKEN: &str = "test-only-token";
const GET_REPOSITORY: &str = "repos get ml --project ci";

#[test]
fn pending_outbox_is_delivered() {
    if skip_without(&["git"]) {
        return;
    }
    let Some(library) = find_libfaketime() else { return skip("no libfaketime") };

    for release in Release::sampled_since("0.2.0") {
        let mut cluster = RecordedCluster::unpack(&release);
        // A notification expires after a day, and a status after a week.
        set_clock_to_recording(&mut cluster, &library);
        cluster.start_server("server");
        assert_eq!(cluster.json(GET_REPOSITORY)["undelivered"], 2);

        let forge = connect_forge(&cluster);
        cluster.wait_field(GET_REPOSITORY, "/undelivered", 0);
        for commit in git(&cluster, &["rev-list", "main"]).lines() {
            wait_failure_status(&forge, commit);
        }

        let receiver = WebhookReceiver::start();
        cluster.set_secret("ci", "HOOK_URL", &receiver.url());
        for run in ["pushed-1", "pushed-2"] {
            let notification = wait_for(&format!("the notification of {run}"), TIMEOUT, || {
                let mut deliveries = receiver.deliveries().into_iter();
                let found = deliveries.find(|request| request.json()["run"] == run);
                found.ok_or_else(|| format!("{:?}", receiver.requests()))
            });
            assert_eq!(notification.json()["event"], "run-failed");
            assert!(notification.header("webhook-signature").is_some(), "{notification:?}");
        }
    }
}

pub(crate) fn assert_only_a_new_commit_starts_a_run(cluster: &RecordedCluster) {
    if skip_without(&["git"]) {
        return;
    }

    let (forge, receiver) = (connect_forge(cluster), WebhookReceiver::start());
    cluster.set_secret("ci", "HOOK_URL", &receiver.url());

    cluster.cli("repos resume ml --project ci").exits(0);
    // The poll also reports the problem of the last delivery, until one has succeeded.
    cluster.cli("repos poll ml --project ci");
    cluster.cli("describe pushed-3 --project ci").exits(5);

    set_version_3(&cluster.path("repository/runyard.yaml"));
    git(cluster, &["commit", "--all", "--allow-empty", "--message", "third"]);
    push(cluster, &forge);
    cluster.wait_field("describe pushed-3 --project ci", "/state", "failed");
    wait_failure_status(&forge, git(cluster, &["rev-parse", "main"]).trim());
}

/// Starts a forge with the recorded commits, and gives the repository its address and token.
fn connect_forge(cluster: &RecordedCluster) -> MockForge {
    let forge = MockForge::start(MockKind::GitHub, TOKEN);
    push(cluster, &forge);

    // The secret has a new name, so that it is never sent to the recorded address.
    cluster.set_secret("ci", "NEW_TOKEN", TOKEN);
    let addresses = format!("--url {} --api {}", forge.clone_url(), forge.api_url());
    cluster.cli(&format!("repos set ml {addresses} --credential NEW_TOKEN --project ci")).exits(0);
    forge
}

fn push(cluster: &RecordedCluster, forge: &MockForge) {
    git(cluster, &["push", &forge.git_dir().display().to_string(), "main"]);
}

#[track_caller]
fn wait_failure_status(forge: &MockForge, commit: &str) {
    wait_for("the commit status", TIMEOUT, || {
        match forge.status(commit, "runyard/pushed (push)") {
            Some(status) if status.state == "failure" => Ok(()),
            other => Err(format!("{commit}: {other:?}")),
        }
    });
}

/// Runs git in the recorded repository, and returns its stdout.
fn git(cluster: &RecordedCluster, arguments: &[&str]) -> String {
    let mut command = Command::new("git");
    command.args(["-c", "user.name=Alice", "-c", "user.email=alice@example.com"]);
    command.current_dir(cluster.path("repository")).args(arguments);

    let output = command.env("GIT_CONFIG_GLOBAL", "/dev/null").output().expect("git starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}
