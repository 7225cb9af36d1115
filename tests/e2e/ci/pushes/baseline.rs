//! Tests that a push is compared with the last commit that ran, and the warnings about lost runs.

use runyard_harness::skip_without;

use super::{FILE, HELD, pipeline};
use crate::ci::git_repo::{GitRepo, ended};
use crate::ci::{shared_cluster, start_cluster};

#[test]
fn change_that_no_run_covered_runs_with_the_next_commit() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = start_cluster();
    let repo = GitRepo::new(&cluster, "app");
    let file = cluster.hold().named_in(&pipeline("{ paths: ['src/**'] }", HELD));
    repo.commit("first", &[(FILE, &file), ("src/a", "1")]);
    repo.push("main");
    let first = repo.add(&cluster, &[]).run();
    let edit_readme = |text: &str| repo.publish(&cluster, "main", &[("README", text)]);
    edit_readme("while it runs").assert_no_run("matches `paths`");

    cluster.cli(cluster.root(), &["cancel", &first]).exits(0);
    edit_readme("after it was cancelled").run();

    // One poll sees both commits.
    repo.commit("a better model", &[("src/a", "2")]);
    let changelog = repo.commit("changelog [skip ci]", &[("CHANGELOG", "2")]);
    repo.push("main");
    let merged = repo.poll(&cluster).run();

    repo.commit("docs", &[("README", "before a skipped commit")]);
    repo.commit("squashed [skip ci]", &[("src/a", "3")]);
    repo.push("main");
    repo.poll(&cluster).assert_no_run("[skip ci]");
    edit_readme("after a skipped commit").run();
    edit_readme("after its run").assert_no_run("matches `paths`");

    repo.git(&["reset", "--hard", &changelog]);
    repo.push("main");
    repo.poll(&cluster).assert_no_run("returning to it does not undo");

    cluster.hold().release();
    assert_eq!(ended(&cluster, &merged, "succeeded")["git"]["commit"], changelog);
}

#[test]
fn settings_that_would_lose_runs_get_warnings_that_change_no_exit_code() {
    if skip_without(&["git"]) {
        return;
    }
    const PIPELINE: &str = r#"version: 3
name: NAME
triggers: { push: { tags: ["v*"], paths: ["src/**"] }, model: [base@stable] }
concurrency: { group: "train-${{ git.branch }}", if-running: replace }
stages:
  serve:
    deploy: { name: NAME, model: base@stable, run: ./serve }
"#;
    let cluster = shared_cluster();
    let repo = GitRepo::new(&cluster, "app");
    for name in ["churn", "fraud", "spare"] {
        let (file, code) = (format!("{name}/{FILE}"), format!("{name}/src/a"));
        repo.commit(name, &[(&file, &PIPELINE.replace("NAME", name)), (&code, "1")]);
    }
    repo.push("main");
    let files = ["--file", "churn/runyard.yaml", "--file", "fraud/runyard.yaml"];
    repo.add(&cluster, &[&files[..], &["--release", "refs/tags/v*"]].concat());

    let polled = repo.repos(&cluster, "poll", &["-o", "json"]).exits(0).json();
    let validated = cluster.cli(&repo.work.join("churn"), &["validate"]).exits(0).stderr;
    let validated = validated.split_whitespace().collect::<Vec<_>>().join(" ");
    for words in ["write `churn/src/**`", "share the concurrency group"] {
        assert!(polled["warnings"].to_string().contains(words), "{words}: {polled}");
        assert!(validated.contains(words), "{words}: {validated}");
    }
    let renamed =
        PIPELINE.replace("NAME", "churn").replace(r#"tags: ["v*"]"#, "branches: [master]");
    repo.publish(&cluster, "main", &[("churn/runyard.yaml", &renamed)]);
    let shown = repo.repos(&cluster, "set", &["--release", "main", "-o", "json"]).exits(0).json();
    assert!(shown["warnings"].to_string().contains("branch main start no run"), "{shown}");
    for words in ["never fire: spare/runyard.yaml", "main is not a release ref"] {
        assert!(polled["warnings"].to_string().contains(words), "{words}: {polled}");
    }
}
