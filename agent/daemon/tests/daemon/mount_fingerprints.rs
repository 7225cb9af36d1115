//! Tests of mount fingerprints with a real agent.

use crate::common::Group;
use runyard_proto::agent::{Input, Phase, SurveyRequest, Tombstone, WorkerReport};

fn request(ticket: &str, path: &std::path::Path, content: bool) -> SurveyRequest {
    let path = path.display().to_string();
    SurveyRequest { ticket: ticket.into(), path, content, ..SurveyRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_fingerprints_mount_and_reports_whether_stage_read_that_content() {
    let group = Group::start().await;
    let data = group.nas().join("data");
    std::fs::create_dir_all(&data).expect("made");
    std::fs::write(data.join("x.csv"), "1\n").expect("written");
    let _agent = group.agent("a");
    let hello = group.wait("a hello", |heard| heard.hellos().first().cloned()).await;
    assert!(hello.surveys);
    let listed = group.heard.survey(request("1", &data, false)).await;
    let read = group.heard.survey(request("2", &data, true)).await;
    assert!(listed.refused.is_empty() && read.refused.is_empty(), "{listed:?}, {read:?}");
    assert_eq!((listed.digest.len(), read.digest.len()), (64, 64));
    assert_ne!(listed.digest, read.digest);
    let refused = group.heard.survey(request("3", "/etc".as_ref(), false)).await;
    assert!(refused.refused.contains("cannot use `mount:/etc`"), "{refused:?}");
    let gone = group.heard.survey(request("4", &data.join("gone"), false)).await;
    assert!(gone.refused.contains("No such file"), "{gone:?}");

    let input = |digest: &str, content| Input {
        name: "data".into(),
        mount: data.display().to_string(),
        mount_digest: digest.into(),
        mount_content: content,
        ..Input::default()
    };
    let cases = [
        ("listed", "true", input(&listed.digest, false)),
        ("read", "echo done >$RUNYARD_SUMMARY", input(&read.digest, true)),
        ("unknown", "true", input("", false)),
        ("elsewhere", "true", input(&"0".repeat(64), false)),
        ("failed", "false", input(&"0".repeat(64), false)),
    ];
    let workers = cases.map(|(name, command, input)| {
        let mut worker = group.worker(name, command);
        worker.spec.as_mut().expect("it has one").inputs = vec![input];
        worker
    });
    group.heard.want(|set| set.workers = workers.to_vec()).await;
    let ended = async |name: &str| group.released(&format!("digits-1/{name}.1:0")).await;
    let held = |report: &WorkerReport| (report.mounts_held, report.warning.contains("later runs"));
    for (name, expected) in [
        ("listed", (true, false)),
        ("read", (true, false)),
        ("unknown", (false, false)),
        ("elsewhere", (false, true)),
        ("failed", (false, false)),
    ] {
        let report = ended(name).await;
        assert_eq!(held(&report), expected, "{name}: {report:?}");
        assert_eq!(report.mounts_unsure.len(), usize::from(expected.1), "{name}: {report:?}");
    }

    // The mount is modified while the stage reads it.
    let mut worker =
        group.worker("changed", "until [ -e $RUNYARD_INPUT_DATA/y.csv ]; do sleep 0.02; done");
    worker.spec.as_mut().expect("it has one").inputs = vec![input(&listed.digest, false)];
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.phase(&worker.key, Phase::Running).await;
    std::fs::write(data.join("y.csv"), "2\n").expect("written");
    let report = group.released(&worker.key).await;
    assert!(report.result.as_ref().expect("a result").succeeded, "{report:?}");
    assert_eq!(held(&report), (false, true), "{report:?}");
    assert!(report.warning.contains("input `data`"), "{}", report.warning);
    assert_eq!(report.mounts_unsure, ["data"]);

    // A stage never starts on an in-place dataset version that has changed.
    let mut worker = group.worker("version", "true");
    let version = Input { version: "dataset://rows@1".into(), ..input(&listed.digest, false) };
    worker.spec.as_mut().expect("it has one").inputs = vec![version];
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    let result = group.released(&worker.key).await.result.expect("a result");
    assert!(!result.succeeded && result.reason.contains("dataset://rows@1"), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stage_cancelled_after_exit_is_released_without_rescanning_mount() {
    let group = Group::start().await;
    let data = group.nas().join("data");
    std::fs::create_dir_all(&data).expect("made");
    // A sparse file: it uses no disk space, but takes far longer to read than the test waits.
    let large = std::fs::File::create(data.join("large")).expect("made");
    large.set_len(8 << 40).expect("a sparse file");
    let _agent = group.agent("a");
    let mut worker = group.worker("read", "true");
    worker.spec.as_mut().expect("it has one").inputs = vec![Input {
        name: "data".into(),
        mount: data.display().to_string(),
        mount_digest: "0".repeat(64),
        mount_content: true,
        ..Input::default()
    }];
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.phase(&worker.key, Phase::Publishing).await;
    let stop = Tombstone {
        project: "default".into(),
        key: worker.key.clone(),
        reason: "cancelled by alice".into(),
        ..Tombstone::default()
    };
    group.heard.want(|set| set.tombstones = vec![stop]).await;
    let report = group.released(&worker.key).await;
    assert!(report.result.as_ref().expect("a result").succeeded, "{report:?}");
    assert!(!report.mounts_held && report.mounts_unsure == ["data"], "{report:?}");
    assert!(report.warning.contains("cancelled by a stop request"), "{}", report.warning);
}
