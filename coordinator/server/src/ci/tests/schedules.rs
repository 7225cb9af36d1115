//! Tests which days the poller runs after an outage, with a local repository.

use std::path::Path;
use std::sync::Arc;

use runyard_pipeline::day_of_firing;
use runyard_state::entity::{RepositoryRef, RepositorySettings};
use runyard_state::{ChangeRepository, Command, RepositoryChange, State};
use runyard_support::{VERSION, wall_ms};
use runyard_test_state::StateFixture;
use runyard_testkit::skip_without;
use runyard_types::{DurationMs, ProjectName, TimestampMs};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::testing::TestServer;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const FILE: &str = "version: 3
name: daily
params: { day: unset }
concurrency: { group: daily, if-running: skip }
triggers: { schedule: { cron: '0 HOUR * * *', date: { param: day } } }
stages: { a: { run: 'echo $RUNYARD_PARAM_DAY' } }
";

fn key() -> RepositoryRef {
    (ProjectName::default_project(), "shop".parse().expect("a name"))
}

/// Commits `file` to a new repository in `dir`, and returns a state in which that is connected.
fn connect(dir: &Path, file: &str) -> State {
    fs_err::write(dir.join("runyard.yaml"), file).expect("written");
    for words in ["init --initial-branch=main", "add .", "commit -m first"] {
        let mut git = std::process::Command::new("git");
        git.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1");
        git.args(["-c", "user.name=Test", "-c", "user.email=test@example.com"]);
        let output = git.args(words.split(' ')).current_dir(dir).output().expect("git starts");
        assert!(output.status.success(), "{output:?}");
    }

    let change = RepositoryChange::Add(RepositorySettings {
        url: dir.display().to_string(),
        forge: None,
        api: String::new(),
        credential: None,
        github_app: None,
        ssh_key: None,
        webhook_secret: None,
        poll_interval: DurationMs(HOUR_MS),
        files: vec!["runyard.yaml".into()],
        release_refs: Vec::new(),
        branch_secrets: Default::default(),
        web_ui_url: String::new(),
    });
    let mut env = StateFixture::new();
    let add = ChangeRepository { repository: key(), change, principal: "ada".into() };
    env.ok(Command::ChangeRepository(Box::new(add)));
    env.state
}

/// Starts a leader from `state`, and returns its state after a poll.
async fn poll(state: State) -> State {
    let dir = tempfile::tempdir().expect("a folder");
    let server = Box::pin(TestServer::start_with_state(state, dir)).await;
    let stop = CancellationToken::new();
    runyard_ci::start(&crate::ci::context(&server.ctx), &TaskTracker::new(), &stop);
    let _stop = stop.drop_guard();

    server.ctx.repositories.poll_now(&key()).await;
    let problems = server.ctx.repositories.status(&key()).problems;
    assert!(problems.is_empty(), "{problems:?}");
    State::clone(&server.ctx.replicated.local_view().state)
}

#[tokio::test]
async fn missed_days_run_oldest_first_but_not_beyond_seven_or_after_an_upgrade_or_a_restore() {
    let cases = [("outage", 3, 3), ("outage", 10, 8), ("upgrade", 3, 1), ("restore", 3, 1)];
    Box::pin(check_missed_days(FILE, &cases)).await;
}

#[tokio::test]
async fn missed_days_queue_without_a_release_ref_or_a_group() {
    let file = FILE.replace("concurrency:", "# concurrency:");
    Box::pin(check_missed_days(&file, &[("no release", 3, 3)])).await;
}

/// Each case has its name, the length of its outage in days, and the number of days that must run.
async fn check_missed_days(file: &str, cases: &[(&str, u64, u64)]) {
    if skip_without(&["git"]) {
        return;
    }
    // The last firing is half a day old, so none comes during the test.
    let fired_ms = wall_ms() - DAY_MS / 2;
    let file = file.replace("HOUR", &(fired_ms % DAY_MS / HOUR_MS).to_string());
    let schedule =
        runyard_pipeline::parse("f", &file).expect("valid").pipeline.triggers.schedule.remove(0);
    let day = |age: u64| day_of_firing(&schedule, fired_ms - age * DAY_MS).expect("a date");
    let dir = tempfile::tempdir().expect("a folder");
    let before = Box::pin(poll(connect(dir.path(), &file))).await;
    assert!(before.runs.is_empty());

    for &(case, days_down, days_run) in cases {
        let mut state = before.clone();
        let repository = Arc::make_mut(state.ci.repositories.get_mut(&key()).expect("connected"));
        let version = if case == "upgrade" { "0.0.1" } else { VERSION };
        for ((path, name), time) in std::mem::take(&mut repository.schedules) {
            let earlier = TimestampMs(time.0 - days_down * DAY_MS);
            repository.schedules.insert((path, name.replace(VERSION, version)), earlier);
        }
        if case == "no release" {
            repository.settings.release_refs = vec!["refs/tags/v*".into()];
        }
        if case == "restore" {
            state.rebootstrap(None);
        }

        let state = Box::pin(poll(state)).await;
        let days: Vec<&str> = state.runs.values().map(|run| run.params["day"].as_str()).collect();
        let expected: Vec<String> = (0..days_run).rev().map(|age| day(age).to_string()).collect();
        assert_eq!(days, expected, "{case}");
        let unheld = state.runs.values().filter(|run| state.start_hold(run).is_none());
        assert_eq!(unheld.count(), 1, "{case}");

        let triggers = state.runs.values().filter_map(|run| run.policy.trigger.as_ref());
        let warnings: Vec<&String> = triggers.flat_map(|it| &it.warnings).collect();
        assert_eq!(warnings.len(), usize::from(days_run < days_down), "{case}: {warnings:?}");
        let range = format!("--days day={}..{}", day(days_down - 1), day(days_run));
        assert!(warnings.iter().all(|it| it.contains(&range)), "{case}: {warnings:?}");
    }
}
