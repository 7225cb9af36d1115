//! Tests of the generated `triggers:` block.

use std::path::Path;
use std::process::Command;

use runyard_pipeline::{Triggers, matches_ref};

const TRAIN: &str = "import pandas\npandas.read_csv('data/wine.csv')\n";

fn git(dir: &Path, arguments: &[&str]) {
    let output = Command::new("git").arg("-C").arg(dir).args(arguments).output().expect("git runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Creates a directory with this training script and `data/wine.csv`.
fn project(train: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("tempdir");
    fs_err::create_dir(dir.path().join("data")).expect("mkdir");
    fs_err::write(dir.path().join("data/wine.csv"), "a,b\n1,2\n").expect("write");
    fs_err::write(dir.path().join("train.py"), train).expect("write");
    dir
}

/// Like `project`, in a git repository that tracks everything.
fn tracked_project(train: &str, branch: &str) -> tempfile::TempDir {
    let dir = project(train);
    git(dir.path(), &["init", "-b", branch]);
    git(dir.path(), &["add", "."]);
    dir
}

fn triggers(text: &str) -> Triggers {
    let parsed = runyard_pipeline::parse("runyard.yaml", text);
    parsed.unwrap_or_else(|found| panic!("{text}\n{found:#?}")).pipeline.triggers
}

fn assert_commented_out_for_data(dir: &Path) {
    let text = crate::generate(dir, "wine").text;
    assert!(triggers(&text).is_empty(), "{text}");
    for part in ["this data is not: `data`.", "Commit it", "Git LFS", "`mount:`"] {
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
        let dir = tracked_project(TRAIN, branch);
        let triggers = triggers(&crate::generate(dir.path(), "wine").text);
        let push = triggers.push.expect("a push trigger");
        assert!(matches_ref(&push, &format!("refs/heads/{branch}")), "{push:?}");
        assert!(!matches_ref(&push, "refs/heads/other"));
        let checkout = triggers.pull_request.map(|trigger| trigger.checkout);
        assert_eq!(checkout, Some(runyard_pipeline::Checkout::Merge));
    }
}

#[test]
fn default_branch_of_origin_is_preferred_to_the_current_branch() {
    let dir = tracked_project(TRAIN, "feature");
    git(dir.path(), &["symbolic-ref", "refs/remotes/origin/HEAD", "refs/remotes/origin/develop"]);
    let push = triggers(&crate::generate(dir.path(), "wine").text).push.expect("a push trigger");
    assert_eq!(push.branches, ["develop"]);
}

#[test]
fn ignored_data_comments_the_triggers_out() {
    let dir = project(TRAIN);
    fs_err::write(dir.path().join(".gitignore"), "data/\n").expect("write");
    git(dir.path(), &["init"]);
    assert_commented_out_for_data(dir.path());
}

#[test]
fn untracked_data_comments_the_triggers_out() {
    let dir = project(TRAIN);
    git(dir.path(), &["init"]);
    git(dir.path(), &["add", "train.py"]);
    assert_commented_out_for_data(dir.path());
}

#[test]
fn data_outside_a_git_repository_comments_the_triggers_out() {
    assert_commented_out_for_data(project(TRAIN).path());
}

#[test]
fn required_parameter_comments_the_triggers_out() {
    let train = "import argparse\np = argparse.ArgumentParser()\n\
                 p.add_argument('--lr', type=float, required=True)\n";
    let text = crate::generate(tracked_project(train, "main").path(), "wine").text;
    assert!(triggers(&text).is_empty() && text.contains("needs a value for `lr`"), "{text}");
}
