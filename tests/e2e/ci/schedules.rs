//! Tests that a schedule starts one run per firing.

use std::collections::BTreeSet;
use std::time::Duration;

use runyard_harness::{COORDINATOR, skip_without, wait_for};

use super::git_repo::{GitRepo, ended, runs, task};
use super::start_cluster;

const PIPELINE: &str = r#"version: 1
name: nightly
params: { size: small }
triggers:
  schedule: { cron: "* * * * *", params: { size: large } }
stages:
  work:
    resources: { cpu: 0.1 }
    run: echo "seen=$KIND $RUNYARD_PARAM_SIZE" >> "$RUNYARD_OUTPUT"
    env: { KIND: "${{ trigger.kind }}" }
"#;

#[test]
#[ignore = "long: waits for the next full minute"]
fn schedule_fires_once_also_across_a_restart() {
    if skip_without(&["git"]) {
        return;
    }
    let mut cluster = start_cluster();
    let repo = GitRepo::new(&cluster, "nightly");
    let commit = repo.commit("first", &[("runyard.yaml", PIPELINE)]);
    repo.push("main");
    repo.add(&cluster, &[]);
    // No poll is requested, so the schedule itself must wake the poller.
    let first = wait_for("a firing", Duration::from_secs(90), || {
        runs(&cluster).pop().ok_or_else(|| "no run".to_owned())
    });
    cluster.kill(COORDINATOR);
    cluster.start(COORDINATOR);
    repo.poll(&cluster);
    let run = ended(&cluster, first["name"].as_str().expect("a name"), "succeeded");
    assert_eq!(run["git"]["commit"], commit);
    assert_eq!(task(&run, "work")["values"]["seen"], "schedule large");
    repo.poll(&cluster);
    // A slow host may have reached the next firing.
    let all = runs(&cluster);
    let minutes: BTreeSet<u64> =
        all.iter().map(|run| run["created_ms"].as_u64().expect("a time") / 60_000).collect();
    assert_eq!(minutes.len(), all.len(), "{all:#?}");
}
