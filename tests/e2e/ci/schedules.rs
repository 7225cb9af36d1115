//! Tests that a schedule starts one run per firing.

use std::collections::BTreeSet;
use std::time::Duration;

use runyard_harness::{COORDINATOR, skip_without, wait_for, write_files};

use super::git_repo::{GitRepo, ended, runs, task};
use super::start_cluster;

const PIPELINE: &str = r#"version: 3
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

const DAILY: &str = r#"version: 3
name: daily
params: { day: unset }
triggers: { schedule: { cron: "* * * * *", date: { param: day, days-before: 1 } } }
stages:
  score:
    resources: { cpu: 0.1 }
    inputs: { events: { from: "dataset://events", include: ["${{ params.day }}/"] } }
    run: "true"
"#;

#[test]
#[ignore = "long: waits for the next full minute"]
fn command_for_a_failed_firing_runs_its_day_on_the_late_file_without_a_checkout() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = start_cluster();
    let folder = cluster.folder("export");
    let export = |day: &str| {
        write_files(&folder, &[(&format!("events/{day}/rows"), "1")]);
        cluster.cli(&folder, &["datasets", "add", "events", "events"]).exits(0);
    };
    export("2026-03-01");
    let repo = GitRepo::new(&cluster, "daily");
    repo.commit("first", &[("runyard.yaml", DAILY)]);
    repo.push("main");
    repo.add(&cluster, &[]);

    let failed_days = || cluster.cli(&folder, &["pipelines"]).exits(0).stderr;
    let command = wait_for("a failed day", Duration::from_secs(90), || {
        let shown = failed_days();
        shown.split('`').nth(1).map(str::to_owned).ok_or(shown)
    });
    let day = command.rsplit('=').next().expect("a day");
    export(day);
    cluster.cli(&folder, &command.split(' ').skip(1).collect::<Vec<_>>()).exits(0);
    assert!(!failed_days().contains(day));
}
