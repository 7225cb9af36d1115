//! Which commit and which champion a pull request's verdict is about, and what renews it.

use runyard_harness::{skip_without, wait_for};
use runyard_test_forge::{MockKind, MockPullRequest, TOKEN_USER};

use super::git_repo::git;
use super::mock_forge::{FILE, MAIN, Repository, TIMEOUT, assert_contains, pipeline};
use super::shared_cluster;

/// The model is correct on `skill` percent of the examples.
const GATED: &str = r#"  train:
    run: mkdir out && cp skill out/skill
    code: [skill, recipe]
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    code: [recipe]
    run: (echo id,correct; s=$(cat "$RUNYARD_INPUT_MODEL/skill"); for i in $(seq 400); do echo "$i,$((i % 100 < s))"; done) > rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: ml@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.5, margin: 2pt } }
      promote: { model: train.model, to: ml@champion }
"#;

/// Comments as `user`, polls, and returns Runyard's answer.
#[track_caller]
fn ask(repository: &Repository<'_>, pull: u64, user: &str, command: &str) -> String {
    let id = repository.forge.add_comment(pull, user, user == "maintainer", command);
    repository.poll();
    wait_for("the answer", TIMEOUT, || {
        let comments = repository.forge.comments(pull);
        let marker = format!(" {id} -->");
        let answer =
            comments.iter().find(|it| it.author == TOKEN_USER && it.body.contains(&marker));
        answer.map(|answer| answer.body.clone()).ok_or_else(|| format!("{comments:?}"))
    })
}

#[test]
fn base_branch_decides_whether_the_head_the_merge_or_a_conflict_is_judged() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let file =
        |on_pull| pipeline("ml", on_pull, "  test: { run: test -e from-base -a -e from-head }\n");
    let first = file("checkout: head");
    let files = [(FILE, first.as_str()), ("shared", "root")];
    let repository = Repository::connect(&cluster, MockKind::GitHub, "ml", &files);
    repository.push("refs/heads/behind", &[("from-head", ""), (FILE, &file(""))]);
    repository.push("refs/heads/conflict", &[("from-head", ""), ("shared", "head")]);
    repository.push(MAIN, &[("from-base", ""), ("shared", "base")]);

    let behind = repository.open(MockPullRequest::new("behind"), &[]);
    repository.wait_status(behind, "failure", "behind its base");

    let base = repository.push(MAIN, &[(FILE, &file(""))]);
    assert_contains(&ask(&repository, behind, "maintainer", "/runyard run"), "Started ml-2");
    repository.wait_status(behind, "success", "ml-2");
    let run = repository.wait_run("ml-2", "succeeded");
    assert_eq!(run["git"]["commit"], repository.forge.head(behind));
    assert_eq!(run["trigger"]["base_commit"], base);

    let conflict = repository.open(MockPullRequest::new("conflict"), &[]);
    repository.wait_status(conflict, "failure", "conflicts with main in shared");
    repository.push(MAIN, &[("shared", "root")]);
    repository.poll();
    repository.wait_status(conflict, "success", "ml-3");

    repository.push(MAIN, &[(FILE, "typo")]);
    let innocent = repository.open(MockPullRequest::new("innocent"), &[("from-head", "")]);
    repository.wait_status(innocent, "failure", "invalid on main itself");
    repository.push(MAIN, &[(FILE, &file(""))]);
    repository.poll();
    repository.wait_status(innocent, "success", "ml-4");
}

#[test]
fn new_champion_renews_a_verdict_only_without_training() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let file = pipeline("ml", "", GATED);
    let files = [(FILE, file.as_str()), ("skill", "70"), ("recipe", "first")];
    let repository = Repository::connect(&cluster, MockKind::GitHub, "ml", &files);
    let promote = |skill: &str| {
        repository.push("refs/heads/nightly", &[("skill", skill)]);
        repository.cli(&["run", "--wait", "--release"]).exits(0);
    };
    let pull = repository.open(MockPullRequest::new("better"), &[("skill", "85")]);
    repository.wait_status(pull, "success", "ml-1");

    promote("75");
    repository.wait_status(pull, "pending", "outdated");
    repository.poll();
    repository.wait_status(pull, "success", "ml-3");

    // The merge now has other training code, so its model is not cached.
    repository.push(MAIN, &[("recipe", "second")]);
    promote("95");
    repository.poll();
    let renewal = repository.wait_run("ml-5", "cancelled");
    assert_contains(&renewal.to_string(), "starts no training");
    repository.wait_comment(pull, "Outdated: the champion has changed");
    repository.wait_status(pull, "pending", "outdated");

    assert_contains(&ask(&repository, pull, "maintainer", "/runyard run"), "Started ml-6");
    repository.wait_status(pull, "failure", "its base differs from the champion: gate rejected");
}

#[test]
fn reopened_pull_request_runs_again_and_every_command_is_answered() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let file = pipeline("ml", "", "  test: { run: exec sleep 600 }\n");
    let repository = Repository::connect(&cluster, MockKind::GitHub, "ml", &[(FILE, &file)]);
    let pull = repository.open(MockPullRequest::new("change"), &[]);
    for (user, command, answer) in [
        ("maintainer", "/runyard run", "ml-1 is already in progress"),
        ("maintainer", "/runyard rerun", "takes only the ID"),
        ("stranger", "/runyard run", "write access"),
    ] {
        assert_contains(&ask(&repository, pull, user, command), answer);
    }

    // The second time, a poll forgets the closed pull request before it is reopened.
    for (run, is_forgotten) in [("ml-1", false), ("ml-2", true)] {
        repository.forge.close_pull_request(pull);
        repository.poll();
        repository.wait_run(run, "cancelled");
        if is_forgotten {
            repository.poll();
        }
        repository.forge.reopen_pull_request(pull);
        repository.poll();
    }
    repository.wait_status(pull, "pending", "ml-3");
    repository.poll();
    assert_eq!(repository.runs_of(&repository.forge.head(pull)), ["ml-3", "ml-2", "ml-1"]);
    repository.cli(&["cancel", "ml-3"]).exits(0);
}

#[test]
fn merge_queue_gets_the_required_status_but_cannot_weaken_a_gate_or_release() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    for (kind, name, queue) in [
        (MockKind::GitHub, "hub", "refs/heads/gh-readonly-queue/main/pr-1-0a1b2c"),
        (MockKind::GitLab, "lab", "refs/merge-requests/1/train"),
    ] {
        let file = pipeline(name, "start: comment", GATED);
        let files = [(FILE, file.as_str()), ("skill", "70"), ("recipe", "first")];
        let repository = Repository::connect(&cluster, kind, name, &files);
        repository.cli(&["repos", "set", name, "--release", "refs/**"]).exits(0);
        repository.open(MockPullRequest::new("change"), &[]);
        let assert_status = |files: &[(&str, &str)], text: &str| {
            // Only the forge itself can write a merge train's ref.
            let commit = repository.push("refs/forks/queue/entry", files);
            git(repository.forge.git_dir(), &["update-ref", queue, &commit]);
            repository.poll();
            wait_for(text, TIMEOUT, || {
                let status = repository.forge.status(&commit, &format!("runyard/{name}"));
                let status = status.filter(|status| status.description.contains(text));
                status.ok_or_else(|| format!("{:?}", repository.forge.statuses(&commit)))
            })
        };

        assert_eq!(assert_status(&[], "succeeded").state, "success");
        let run = repository.wait_run(&format!("{name}-1"), "succeeded");
        assert_eq!(run["no_promote"], "the run is for a pull request");
        let weakened = file.replace("min: 0.5", "min: 0.1");
        assert_ne!(assert_status(&[(FILE, &weakened)], "differs from main").state, "success");
    }
}
