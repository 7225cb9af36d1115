//! Pull requests on the mocks of GitHub and GitLab: what starts a run, and what is reported back.

use runyard_harness::skip_without;
use runyard_test_forge::{MockKind, MockPullRequest};
use serde_json::Value;

use super::mock_forge::{FILE, MAIN, Repository, assert_contains, pipeline};
use super::{shared_cluster, start_cluster};

const FORGES: [(MockKind, &str); 2] = [(MockKind::GitHub, "hub"), (MockKind::GitLab, "lab")];
const SCRIPT: &str = "  test: { run: sh test.sh }\n";
const PASSES: (&str, &str) = ("test.sh", "true\n");
/// Half of the examples are correct, so `min: 0.5` is inconclusive.
const GATED: &str = r#"  train:
    run: mkdir out && echo weights > out/model
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: (echo example_id,correct; for i in $(seq 40); do echo "e$i,$((i % 2))"; done) > rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      checks: { correct: { metric: correct, min: 0.5 } }
"#;

#[test]
fn pull_request_has_one_status_and_one_comment_that_follow_its_head() {
    check_status_and_comment(MockKind::GitLab, "lab");
}

#[test]
#[ignore = "long: repeats a test with the other forge"]
fn status_and_comment_follow_the_head_on_github() {
    check_status_and_comment(MockKind::GitHub, "hub");
}

fn check_status_and_comment(kind: MockKind, name: &str) {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let file = pipeline(name, "paths: test.sh", SCRIPT);
    let repository = Repository::connect(&cluster, kind, name, &[(FILE, &file), PASSES]);
    let push = |files: &[(&str, &str)]| {
        repository.push("refs/heads/change", files);
        repository.poll();
    };

    let pull = repository.open(MockPullRequest::new("change"), &[("README.md", "text")]);
    repository.wait_status(pull, "success", "no changed file matches `paths`");
    repository.wait_comment(pull, "skipped");
    assert!(repository.runs_of(&repository.forge.head(pull)).is_empty());
    let comment = repository.forge.comments(pull)[0].id;

    push(&[("test.sh", "exec sleep 600\n")]);
    let older = repository.run_of(pull);
    repository.wait_comment(pull, &older);
    let log = "```\n@everyone `whoami`\n/close\n/runyard run\n";
    push(&[("test.sh", "cat log.txt; exit 3\n"), ("log.txt", log)]);
    repository.wait_run(&older, "cancelled");
    repository.wait_status(pull, "failure", "test failed");
    let body = repository.wait_comment(pull, "@everyone `whoami`");
    assert_contains(&body, "````text\n```\n@everyone");
    assert!(!body.contains("\n/runyard"), "{body}");

    push(&[(FILE, &format!("{file}  other: {{ run: x, neds: test }}\n"))]);
    repository.wait_status(pull, "failure", "");
    assert_contains(&repository.wait_comment(pull, "neds"), "runyard.yaml:7");

    push(&[(FILE, &file), ("test.sh", "echo fixed\n")]);
    let run = repository.run_of(pull);
    let status = repository.wait_status(pull, "success", &run);
    assert_contains(&status.link.expect("a link"), &run);
    repository.wait_comment(pull, "| test | succeeded |");
    repository.poll();
    assert_eq!(repository.run_of(pull), run);
    let statuses = repository.forge.statuses(&status.commit);
    assert!(statuses.iter().all(|one| one.context == status.context), "{statuses:?}");
    assert_eq!(repository.forge.comments(pull)[0].id, comment);
    assert_eq!(repository.forge.quick_actions(), [""; 0]);
}

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn base_branch_decides_whether_a_draft_label_or_comment_is_awaited() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = start_cluster();
    for (kind, name) in FORGES {
        let file = |on_pull| pipeline(name, on_pull, SCRIPT);
        let by_label = file("start: label, label: gpu");
        let repository = Repository::connect(&cluster, kind, name, &[(FILE, &by_label), PASSES]);
        let forge = &repository.forge;

        let draft = MockPullRequest { draft: true, ..MockPullRequest::new("eager") };
        let pull = repository.open(draft, &[(FILE, &file("drafts: true"))]);
        repository.wait_status(pull, "pending", "is a draft");
        forge.update_pull_request(pull, |fields| fields.draft = false);
        repository.poll();
        repository.wait_comment(pull, "waiting for the label");
        assert!(repository.runs_of(&forge.head(pull)).is_empty());
        forge.update_pull_request(pull, |fields| fields.labels.push("gpu".to_owned()));
        repository.poll();
        repository.wait_status(pull, "success", &repository.run_of(pull));

        repository.push(MAIN, &[(FILE, &file("start: comment"))]);
        let pull = repository.open(MockPullRequest::new("asks"), &[]);
        repository.wait_status(pull, "pending", "/runyard run");
        forge.add_comment(pull, "stranger", false, "/runyard run");
        repository.poll();
        assert!(repository.runs_of(&forge.head(pull)).is_empty());
        forge.add_comment(pull, "maintainer", true, "/runyard run");
        repository.poll();
        repository.wait_status(pull, "success", &repository.run_of(pull));
    }
}

#[test]
#[ignore = "long: `ci::imports` and the state's `gates` tests cover the rules"]
fn inconclusive_gate_passes_only_under_allow_and_a_changed_gate_needs_approval() {
    check_inconclusive_and_changed_gates(MockKind::GitHub, "hub");
}

#[test]
#[ignore = "long: repeats a test with the other forge"]
fn inconclusive_and_changed_gates_are_reported_to_gitlab() {
    check_inconclusive_and_changed_gates(MockKind::GitLab, "lab");
}

fn check_inconclusive_and_changed_gates(kind: MockKind, name: &str) {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let [strict, lenient] = ["block", "allow"]
        .map(|policy| pipeline(name, "", &format!("{GATED}      inconclusive: {policy}\n")));
    let repository = Repository::connect(&cluster, kind, name, &[(FILE, &strict)]);

    let pull = repository.open(MockPullRequest::new("unsure"), &[]);
    repository.wait_status(pull, "failure", "gate");

    let pull = repository.open(MockPullRequest::new("lenient"), &[(FILE, &lenient)]);
    let run = repository.run_of(pull);
    repository.wait_run(&run, "succeeded");
    let body = repository.wait_comment(pull, "succeeded, waiting for approval");
    assert_contains(body.lines().nth(1).expect("a body"), "not merge yet: the gates changed");
    repository.wait_status(pull, "pending", "");
    let statuses = repository.forge.statuses(&repository.forge.head(pull));
    assert!(statuses.iter().all(|status| status.state != "success"), "{statuses:?}");
    repository.cli(&["approve", &run]).exits(0);
    repository.wait_status(pull, "success", &run);
    repository.wait_comment(pull, "The change was approved by");

    repository.push(MAIN, &[(FILE, &lenient)]);
    let pull = repository.open(MockPullRequest::new("allowed"), &[]);
    repository.wait_status(pull, "success", "succeeded");
}

#[test]
fn fork_waits_for_approval_of_each_commit() {
    check_fork_approvals(MockKind::GitLab, "lab");
}

#[test]
#[ignore = "long: repeats a test with the other forge"]
fn fork_on_github_needs_the_same_approvals() {
    check_fork_approvals(MockKind::GitHub, "hub");
}

fn check_fork_approvals(kind: MockKind, name: &str) {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let file = pipeline(name, "", SCRIPT);
    let repository = Repository::connect(&cluster, kind, name, &[(FILE, &file), PASSES]);
    let (forge, fork) = (&repository.forge, MockPullRequest::from_fork("outsider", "fix"));
    let pull = repository.open(fork.clone(), &[]);
    let assert_waits = || {
        repository.poll();
        let run = repository.run_of(pull);
        repository.wait_comment(pull, &format!("runyard approve {run}"));
        assert_eq!(cluster.run(&run).expect("the run exists")["state"], "queued");
        run
    };

    forge.add_comment(pull, "outsider", false, "/runyard run");
    let run = assert_waits();
    repository.wait_status(pull, "pending", "needs approval");
    forge.add_comment(pull, "maintainer", true, "/runyard run");
    repository.poll();
    repository.wait_status(pull, "success", &run);

    // Both comments were written before the next commit was seen.
    forge.add_comment(pull, "maintainer", true, &format!("/runyard run {}", forge.head(pull)));
    forge.add_comment(pull, "maintainer", true, "/runyard run");
    repository.push(&fork.source_ref(), &[("test.sh", "echo unreviewed\n")]);
    assert_waits();
    let run = assert_waits();
    repository.cli(&["approve", &run]).exits(0);
    repository.wait_status(pull, "success", &run);

    repository.push(MAIN, &[(FILE, &format!("{file}unknown: key\n"))]);
    repository.push(&fork.source_ref(), &[]);
    repository.poll();
    repository.wait_status(pull, "failure", "is invalid on the base branch");
}

fn task<'a>(run: &'a Value, stage: &str) -> &'a Value {
    let mut stages = run["stages"].as_array().expect("stages").iter();
    &stages.find(|one| one["name"] == stage).expect("the stage exists")["tasks"][0]
}

#[test]
fn fork_gets_no_secrets_mounts_or_main_branch_and_writes_no_cache() {
    check_fork_restrictions(MockKind::GitHub, "hub");
}

#[test]
#[ignore = "long: repeats a test with the other forge"]
fn fork_on_gitlab_has_the_same_restrictions() {
    check_fork_restrictions(MockKind::GitLab, "lab");
}

fn check_fork_restrictions(kind: MockKind, name: &str) {
    if skip_without(&["git"]) {
        return;
    }
    const STAGES: &str = r#"  build:
    run: echo built > out
    outputs: { out: { path: out } }
  secret: { run: 'test -n "$DATA_KEY"', secrets: [DATA_KEY] }
  mounted: { run: "true", inputs: { hold: { from: "mount:HOLD", at: hold } } }
  release: { run: "true", if: 'git.branch == "main"' }
secrets: [DATA_KEY]
"#;
    let cluster = start_cluster();
    // A fork that no person approves runs only on such a node.
    cluster.cli(cluster.root(), &["nodes", "label", "node-1", "protects-caches=true"]).exits(0);
    cluster.set_secret("DATA_KEY", "only for this repository");
    let file = cluster.hold().named_in(&pipeline(name, "forks: allow", STAGES));
    let repository = Repository::connect(&cluster, kind, name, &[(FILE, &file)]);
    repository.cli(&["repos", "set", name, "--branch-secret", "DATA_KEY"]).exits(0);

    let pull = repository.open(MockPullRequest::from_fork("outsider", "main"), &[]);
    repository.wait_status(pull, "failure", "");
    assert_contains(&repository.wait_comment(pull, "no mounts"), "Secrets withheld");
    let run = cluster.run(&repository.run_of(pull)).expect("the run exists");
    let states = ["build", "secret", "release"].map(|stage| &task(&run, stage)["state"]);
    assert_eq!(states, ["succeeded", "failed", "skipped"], "{run}");

    // The fork's commit cannot be run as one of the repository itself.
    let by_hand =
        cluster.cli(cluster.root(), &["run", "-d", "--ref", &repository.forge.head(pull)]);
    assert_contains(&by_hand.stderr, "no branch or tag");

    // The same files, on branches of the repository itself.
    for (branch, is_cached) in [("first", false), ("second", true)] {
        let pull = repository.open(MockPullRequest::new(branch), &[]);
        let run = repository.wait_run(&repository.run_of(pull), "succeeded");
        assert_eq!(task(&run, "build")["cached"], is_cached, "{run}");
    }
}
