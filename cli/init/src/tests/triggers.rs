//! Tests of the generated `triggers:` block.

use std::path::Path;
use std::process::Command;

use runyard_pipeline::{Triggers, matches_ref};

use crate::tests::repository_with;

const PIPELINE: &str = "stages: { count: { cmd: wc data/wine.csv, deps: [data] } }";

fn git(dir: &Path, arguments: &[&str]) {
    let output = Command::new("git").arg("-C").arg(dir).args(arguments).output().expect("git runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Creates a directory with a DVC pipeline that reads `data`.
fn project() -> tempfile::TempDir {
    repository_with(&[("dvc.yaml", PIPELINE), ("data/wine.csv", "a,b\n1,2\n")])
}

fn generated(dir: &Path) -> String {
    crate::generate_from_dvc(dir, "wine").expect("dvc.yaml has stages").text
}

/// Like `project`, in a git repository that tracks everything.
fn tracked_project(branch: &str) -> tempfile::TempDir {
    let dir = project();
    git(dir.path(), &["init", "-b", branch]);
    git(dir.path(), &["add", "."]);
    dir
}

fn triggers(text: &str) -> Triggers {
    let parsed = runyard_pipeline::parse("runyard.yaml", text);
    parsed.unwrap_or_else(|found| panic!("{text}\n{found:#?}")).pipeline.triggers
}

fn assert_commented_out_for_data(dir: &Path) {
    let text = generated(dir);
    assert!(triggers(&text).is_empty(), "{text}");
    for part in ["this data is not: `data`.", "Commit it", "runyard datasets add"] {
        assert!(text.contains(part), "{part}\n{text}");
    }
    let uncommented = ["triggers:", "  push:", "  pull_request:"]
        .iter()
        .fold(text, |text, line| text.replace(&format!("\n# {line}"), &format!("\n{line}")));
    let triggers = triggers(&uncommented);
    assert!(triggers.push.is_some() && triggers.pull_request.is_some(), "{uncommented}");
}

#[test]
fn tracked_data_gets_triggers_for_the_default_branch_and_pull_requests() {
    for branch in ["trunk", "1.0", "!odd{a,b"] {
        let dir = tracked_project(branch);
        let triggers = triggers(&generated(dir.path()));
        let push = triggers.push.expect("a push trigger");
        assert!(matches_ref(&push, &format!("refs/heads/{branch}")), "{push:?}");
        assert!(!matches_ref(&push, "refs/heads/other"));
        let checkout = triggers.pull_request.map(|trigger| trigger.checkout);
        assert_eq!(checkout, Some(runyard_pipeline::Checkout::Merge));
    }
}

#[test]
fn default_branch_of_origin_is_preferred_to_the_current_branch() {
    let dir = tracked_project("feature");
    git(dir.path(), &["symbolic-ref", "refs/remotes/origin/HEAD", "refs/remotes/origin/develop"]);
    let push = triggers(&generated(dir.path())).push.expect("a push trigger");
    assert_eq!(push.branches, ["develop"]);
}

#[test]
fn ignored_data_comments_the_triggers_out() {
    let dir = project();
    fs_err::write(dir.path().join(".gitignore"), "data/\n").expect("write");
    git(dir.path(), &["init"]);
    assert_commented_out_for_data(dir.path());
}
