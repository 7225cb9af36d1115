//! F33: stopping a worker whose binary is on an unresponsive file server.

#[path = "../../../runtime/tests/runtime/common/hung_mount.rs"]
mod hung_mount;

use crate::common::Group;
use hung_mount::Silent;
use runyard_proto::agent::{Phase, Tombstone};
use runyard_testkit::skip;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits out five unanswered stop requests"]
async fn f33_worker_on_hung_file_server_is_stopped_and_agent_reports_how() {
    let group = Group::start().await;
    let silent = match Silent::mount(&group.folder.path().join("silent")) {
        Ok(silent) => silent,
        Err(e) => return skip(format!("a dead file server: no FUSE can be mounted here: {e}")),
    };
    let _agent = group.agent("a");
    let worker = group.worker("train", &format!("{}/train", silent.path.display()));
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.phase(&worker.key, Phase::Running).await;
    let tombstone = Tombstone {
        project: "default".into(),
        key: worker.key.clone(),
        reason: "cancelled by alice".into(),
        grace_ms: 500,
        save_ms: 0,
        index: 0,
    };
    group.heard.want(|set| set.tombstones = vec![tombstone]).await;
    let done = group.released(&worker.key).await;
    let result = done.result.clone().expect("a result");
    assert_eq!(
        (result.cause.as_str(), result.reason.as_str()),
        ("cancelled", "cancelled by alice")
    );
    for part in ["not responding to a stop request for", "killed after", "file system"] {
        assert!(done.warning.contains(part), "`{part}` is missing in {done:?}");
    }
}
