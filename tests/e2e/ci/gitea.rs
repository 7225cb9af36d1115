//! Tests a pull request's way from a rejected model to a served one, against a real Gitea.

use runyard_testkit::skip_without;
use serde_json::json;

use super::gitea_project::Project;
use super::gitea_server::PROGRAMS;

/// The thresholds of three models, whose accuracies are 85%, 70% and 97.5%.
const FIRST: u32 = 260;
const WORSE: u32 = 320;
const BETTER: u32 = 210;

const PULL_REQUEST_CHECK: &str = "runyard/sizes";
const PUSH_CHECK: &str = "runyard/sizes (push)";

#[test]
fn a_worse_model_blocks_the_merge_and_a_better_one_is_served_after_it() {
    if skip_without(&PROGRAMS) {
        return;
    }
    let mut project = Project::start(1);
    let first = project.push("main", FIRST);
    let secret = "signs-the-webhooks";
    project.set_secret("WEBHOOK", secret);
    // The interval outlasts the test, so only webhooks can start the later runs.
    project.connect(&["--webhook-secret", "WEBHOOK", "--poll", "1h"]);
    let url = format!("https://{}/hooks/default/ml", project.cluster.address("c1"));
    let config = json!({ "url": url, "content_type": "json", "secret": secret });
    let events = ["push", "pull_request"];
    let hook = json!({ "type": "gitea", "active": true, "events": events, "config": config });
    project.gitea.post("hooks", &hook).expect("a webhook");
    review_and_merge(&mut project, first, |_| {});
}

#[test]
#[ignore = "long: waits for three elections and restarts"]
fn without_webhooks_and_with_the_leader_killed_each_head_commit_runs_once() {
    if skip_without(&PROGRAMS) {
        return;
    }
    let mut project = Project::start(3);
    // The repository is still empty, so Gitea answers 404 for its pull requests.
    project.connect(&["--poll", "1s"]);
    let first = project.push("main", FIRST);
    review_and_merge(&mut project, first, |project| {
        let leader = project.cluster.leader();
        project.cluster.kill(&leader);
        project.cluster.begin(&leader);
    });
}

/// Takes a pull request through a rejection to its merge. `first` is the head of `main`, and
/// `after_change` is called right after each change that starts a run.
fn review_and_merge(project: &mut Project, first: String, after_change: impl Fn(&mut Project)) {
    project.wait_status(&first, PUSH_CHECK, "success");
    project.wait_served(FIRST);
    project.require_status(PULL_REQUEST_CHECK);

    let worse = project.push("tune", WORSE);
    let pull = json!({ "head": "tune", "base": "main", "title": "Tune the threshold" });
    project.gitea.post("pulls", &pull).expect("a pull request");
    after_change(project);
    project.wait_status(&worse, PULL_REQUEST_CHECK, "failure");
    let (id, rejected) = project.wait_comment(1, "model rejected");
    println!("{rejected}\n");
    for text in [&worse[..12], "| accuracy", "85.00 %", "70.00 %"] {
        assert!(rejected.contains(text), "`{text}` is missing in:\n{rejected}");
    }
    let refusal = project.merge(1).expect_err("the failed check blocks the merge");
    assert!(refusal.starts_with("405") && refusal.contains("status checks"), "{refusal}");
    assert_eq!(project.champion_commit("sizes"), first);

    let better = project.push("tune", BETTER);
    after_change(project);
    project.wait_status(&better, PULL_REQUEST_CHECK, "success");
    let (edited_id, passed) = project.wait_comment(1, ": succeeded");
    println!("{passed}\n");
    assert_eq!(edited_id, id, "the comment is edited in place");
    for text in [&better[..12], "97.50 %", "Skipped because", "promotion to sizes"] {
        assert!(passed.contains(text), "`{text}` is missing in:\n{passed}");
    }
    assert_eq!(project.champion_commit("sizes"), first);
    project.wait_served(FIRST);

    project.merge(1).expect("the passed check allows the merge");
    after_change(project);
    let main = project.gitea.get("branches/main").expect("the default branch");
    let merged = main["commit"]["id"].as_str().expect("its head");
    project.wait_status(merged, PUSH_CHECK, "success");
    project.wait_served(BETTER);
    assert_eq!(project.champion_commit("sizes"), merged);

    // A last poll would start any run that is still due.
    let repository = project.json(&["repos", "poll", "ml"]);
    assert_eq!(repository["problems"], json!([]), "{repository}");
    let runs = project.runs();
    let commits: Vec<_> = runs.iter().map(|run| &run["git"]["commit"]).collect();
    assert_eq!(commits, [&first, &worse, &better, merged]);
    for stage in &runs[3]["stages"].as_array().expect("the release's stages")[..2] {
        let tasks = stage["tasks"].as_array().expect("its tasks");
        assert!(tasks.iter().all(|task| task["cached"] == true), "not cached: {stage}");
    }

    // The forecast is renewed if the release ends before a poll finds the pull request closed.
    let verdict = |comment: &str| -> String {
        comment.lines().filter(|line| !line.starts_with("Merging will")).collect()
    };
    let (last_id, last) = project.wait_comment(1, ": succeeded");
    assert_eq!((last_id, verdict(&last)), (id, verdict(&passed)));
}
