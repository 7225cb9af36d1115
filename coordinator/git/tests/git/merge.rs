//! Merges in the mirror: equal to git's own, repeatable, and without the commit's programs.

use runyard_git::{MergeOutcome, Mirror};

use crate::fixture::*;

/// Starts the branch `name` at `commit`.
fn branch(repo: &TestRepo, name: &str, commit: &str) {
    repo.git(&["checkout", "-q", "-B", name, commit]);
}

/// Merges the branch `work` into `main`.
async fn merge(mirror: &Mirror, repo: &TestRepo) -> MergeOutcome {
    let refs = [MAIN, "refs/heads/work"].map(|name| (name.into(), repo.git(&["rev-parse", name])));
    mirror.fetch(&refs).await.expect("fetches");
    mirror.merge(&refs[0].1, &refs[1].1).await.expect("merges")
}

#[tokio::test]
async fn merge_follows_renames_keeps_submodules_and_is_the_same_in_a_new_mirror() {
    let dir = TestDir::new();
    let (repo, library) = (dir.repo("top"), dir.repo("library"));
    let lines: String = (0..40).map(|line| format!("line {line}\n")).collect();
    let root = repo.commit(&[("old.py", &lines), (".gitattributes", "*.py eol=crlf\n")]);
    repo.git(&["mv", "old.py", "new.py"]);
    repo.commit(&[("new.py", &lines.replace("line 0\n", "base\n"))]);
    let base = repo.commit_submodule("lib", "../library.git", &library.commit(&[("f", "text")]));
    branch(&repo, "work", &root);
    let head = repo.commit(&[("old.py", &lines.replace("line 39\n", "head\n"))]);

    let mirror = dir.mirror(&repo.url(), None);
    let outcome = merge(&mirror, &repo).await;
    let MergeOutcome::Merged(merged) = &outcome else { panic!("{outcome:?}") };
    assert_eq!(mirror.count_commits(&head, &base).await.expect("counts"), 2);
    let checkout = mirror.checkout(merged, Some(&base)).await.expect("checks out");
    branch(&repo, "expected", &base);
    repo.git(&["merge", "-q", "-m", "merge", &head]);
    dir.assert_equals_clone(&checkout, &repo, &[]);

    let other_dir = TestDir::new();
    assert_eq!(merge(&other_dir.mirror(&repo.url(), None), &repo).await, outcome);
}

#[tokio::test]
async fn conflicts_name_their_paths_whatever_driver_the_commit_asks_for() {
    let dir = TestDir::new();
    let repo = dir.repo("top");
    let commit_all = |text: &str| {
        let binary = format!("\0{text}");
        repo.commit(&[("a\tb", text), ("binary", &binary), (".gitattributes", "* merge=ours\n")])
    };
    let root = commit_all("root");
    commit_all("base");
    branch(&repo, "work", &root);
    commit_all("head");

    let mirror = dir.mirror(&repo.url(), None);
    let paths = vec!["a\tb".to_owned(), "binary".to_owned()];
    assert_eq!(merge(&mirror, &repo).await, MergeOutcome::Conflict(paths));

    commit_all("base");
    assert!(matches!(merge(&mirror, &repo).await, MergeOutcome::Merged(_)));

    let orphan = repo.git(&["commit-tree", "-m", "orphan", "HEAD^{tree}"]);
    branch(&repo, "work", &orphan);
    assert_eq!(merge(&mirror, &repo).await, MergeOutcome::Unrelated);
}

#[tokio::test]
async fn merge_train_refs_are_listed_but_no_other_refs_of_merge_requests() {
    let dir = TestDir::new();
    let repo = dir.repo("top");
    let commit = repo.commit(&[]);
    for name in ["head", "merge", "train"] {
        repo.git(&["update-ref", &format!("refs/merge-requests/7/{name}"), &commit]);
    }

    let remote = dir.mirror(&repo.url(), None).list_refs().await.expect("lists");
    assert_eq!(remote.refs.keys().collect::<Vec<_>>(), [MAIN, "refs/merge-requests/7/train"]);
}
