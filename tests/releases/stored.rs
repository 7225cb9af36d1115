//! Opens a release's coordinator directory and its backup, and reads everything back.

use runyard_testkit::case_step;
use serde_json::Value;

use crate::answers::{RecordedAnswer, assert_answers};
use crate::cluster::{ADMIN, RecordedCluster};
use crate::gates::assert_decisions_recompute;
use crate::parallel::in_parallel;
use crate::release::{Release, read_tree};

/// After a restore, the default tier compares only a sample of the answers.
const ANSWER_STEP: usize = 7;

/// The commands whose answers a restore keeps. It changes others by design: it revokes join tokens, for example.
const KEPT_BY_RESTORE: &[&str] = &[
    "describe",
    "why",
    "events",
    "logs",
    "artifacts",
    "metrics",
    "gate",
    "models",
    "secrets",
    "user",
    "datasets",
    "lineage",
    "triggers",
    "sweep",
    "deploy keys",
    "releases",
    "sso",
];

/// The commands whose answers a restore's pin changes. It adds events, and a gate that waited decides
/// again by today's rules.
const CHANGED_BY_PIN: &[&str] = &[
    "describe ranker-3 --project rollback-snapshot",
    "describe ranker-3 --project rollback-log",
    "gate show ranker-3 --project rollback-snapshot",
    "gate show ranker-3 --project rollback-log",
    "releases ranker --project rollback-snapshot",
    "releases ranker --project rollback-log",
    "events ranker --project rollout",
    "events ranker-3 --project rollback-snapshot",
    "events ranker-3 --project rollback-log",
];

#[test]
fn coordinator_directory_gives_the_recorded_answers() {
    in_parallel(Release::all(), |release| {
        assert_directory_answers(RecordedCluster::unpack(&release))
    });
}

#[test]
fn log_that_began_under_0_1_0_replays_to_the_recorded_answers() {
    let cluster = RecordedCluster::unpack(&Release::whole_log());
    assert!(!has_snapshot(&cluster));

    assert_directory_answers(cluster);
}

fn assert_directory_answers(mut cluster: RecordedCluster) {
    let release = cluster.release.clone();
    let mut answers: Vec<RecordedAnswer> = release.json("answers.json");
    // This file has version 1.
    answers.retain(|answer| answer.command != "validate -f churn.yaml");
    cluster.start_server("server");
    // The audit log is read first and only once: the next audited call removes files that are over 400 days old.
    assert!(answers[0].command.starts_with("audit"));
    assert_answers(&cluster, &answers[..1]);

    // The restart reads what the replay produced, from the snapshot of the clean stop.
    cluster.finalize();
    cluster.stop();
    assert!(has_snapshot(&cluster));
    cluster.start_server("server");
    assert_answers(&cluster, &answers[1..]);
    assert_logs_and_outputs(&cluster, &release);
    assert_decisions_recompute(&cluster, &release, &answers);
}

fn has_snapshot(cluster: &RecordedCluster) -> bool {
    let mut files = fs_err::read_dir(cluster.path("server/raft")).expect("the log's folder");
    files.any(|file| file.expect("an entry").path().extension().is_some_and(|it| it == "snap"))
}

#[test]
fn backup_verifies_and_restores() {
    in_parallel(Release::sampled_since("0.1.0"), |release| {
        let answers: Vec<RecordedAnswer> = release.json("answers.json");
        let mut cluster = RecordedCluster::unpack(&release);
        let backup = "../state.backup --key ../server/sealing.key";
        let verified = cluster.json(&format!("backup verify {backup} --blobs ../server/blobs"));
        assert_eq!(verified["blobs"]["missing"], 0, "{verified}");

        cluster.cli(&format!("backup restore {backup} --dir ../restored")).exits(0);
        fs_err::rename(cluster.path("server/blobs"), cluster.path("restored/blobs"))
            .expect("the blobs are moved");
        cluster.start_server("restored");
        // Since 0.4.0, a restore pins every project.
        let is_pinned = release.is_since("0.4.0");
        if is_pinned {
            cluster.cli("unpin --restore").exits(0);
        }
        let is_kept = |answer: &&RecordedAnswer| {
            KEPT_BY_RESTORE.iter().any(|verb| answer.command.starts_with(verb))
                && !(is_pinned && CHANGED_BY_PIN.contains(&answer.command.as_str()))
        };
        assert_answers(&cluster, answers.iter().filter(is_kept).step_by(case_step(ANSWER_STEP)));
        // Replicas and usage change with a restore. The limits and the deployment do not.
        for (command, fields) in [
            ("quota ls", ["/gpus", "/runs", "/stored_bytes"]),
            ("deploy get churn", ["/model", "/alias", "/serving_revision"]),
        ] {
            let recorded = answers.iter().find(|answer| answer.command == command).expect(command);
            let current = cluster.json(command);
            let current = of_default_project(&current);
            for field in fields {
                let expected = of_default_project(&recorded.json).pointer(field).expect(field);
                assert_eq!(current.pointer(field), Some(expected), "{field} of `{command}`");
            }
        }
        assert_logs_and_outputs(&cluster, &release);
    });
}

/// Returns a list's item for the project `default`, or the whole answer if it has no such item.
fn of_default_project(answer: &Value) -> &Value {
    let mut items = answer["items"].as_array().into_iter().flatten();
    items.find(|item| item["name"] == "default").unwrap_or(answer)
}

/// Compares logs and artifacts byte for byte. The artifacts stay in the cluster's folder `outputs`.
pub(crate) fn assert_logs_and_outputs(cluster: &RecordedCluster, release: &Release) {
    for (task, recorded) in read_tree(&release.path("logs")) {
        let output = cluster.output_as(ADMIN, &format!("logs {task} --raw"));
        assert_eq!(output.stdout, recorded, "the log of {task}: {output:?}");
    }
    for run in fs_err::read_dir(release.path("outputs")).expect("recorded outputs") {
        let run = run.expect("an entry").file_name().display().to_string();
        cluster.cli(&format!("artifacts get {run} --into ../outputs/{run}")).exits(0);
    }
    let recorded = read_tree(&release.path("outputs"));
    let current = read_tree(&cluster.path("outputs"));
    let differences: Vec<String> = (recorded.keys().chain(current.keys()))
        .filter(|path| recorded.get(*path) != current.get(*path))
        .map(|path| format!("the artifact {path} differs"))
        .collect();
    release.assert_no_differences(&differences);
}
