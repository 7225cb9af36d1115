use proptest::prelude::*;

use super::*;

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

/// Checks the key of the one requirement in `text`, and its pinned form with `C` for the commit.
#[track_caller]
fn check(text: &str, key: &str, pinned: &str) {
    assert_eq!(find(text), [key]);
    let found = pin(text, |_| Some(COMMIT.to_owned()));
    assert_eq!(found.replace(COMMIT, "C"), pinned);
    assert_eq!(find(&found), [""; 0]);
    assert_eq!(pin(text, |_| None), text);
}

#[test]
fn pip_requirements_are_found_and_pinned() {
    check("x @ git+https://h/x.git@main\n", "https://h/x.git@main", "x @ git+https://h/x.git@C\n");
    check("-e git+https://h/x#egg=x", "https://h/x@HEAD", "-e git+https://h/x@C#egg=x");
    check("git+ssh://git@h/x\r\n", "ssh://git@h/x@HEAD", "git+ssh://git@h/x@C\r\n");
    check("x@git+file:///x@a/b ; os_name", "file:///x@a/b", "x@git+file:///x@C ; os_name");
    check("git+https://${T}@h/x@v1 # a", "https://${T}@h/x@v1", "git+https://${T}@h/x@C # a");
    check("git+${REPO}@dev", "${REPO}@dev", "git+${REPO}@C");
    check("all = ['x @ git+https://h/x@b']", "https://h/x@b", "all = ['x @ git+https://h/x@C']");
}

#[test]
fn toml_sources_are_found_and_pinned() {
    let key = "https://h/x@dev";
    check(
        "x = { branch = 'dev', git = 'https://h/x' }",
        key,
        "x = { rev = \"C\", git = 'https://h/x' }",
    );
    check(
        "x = {git='https://h/x'} # a",
        "https://h/x@HEAD",
        "x = {git='https://h/x', rev = \"C\"} # a",
    );
    check(
        "[a.x]\ngit = 'https://h/x'\ntag = 'dev'\n[b]\nrev = 'z'\n",
        key,
        "[a.x]\ngit = 'https://h/x'\nrev = \"C\"\n[b]\nrev = 'z'\n",
    );
    check(
        "[a.x]\ngit = 'https://h/x'\n",
        "https://h/x@HEAD",
        "[a.x]\ngit = 'https://h/x'\nrev = \"C\"\n",
    );
}

#[test]
fn comments_commits_and_other_requirements_are_ignored() {
    let text =
        format!("# git+https://h/a\nnumpy # git+https://h/b\ngit+https://h/c@{COMMIT}\ngit+x");
    assert_eq!(find(&text), [""; 0]);
}

#[test]
fn key_splits_at_the_ref_and_is_shown_without_credentials() {
    let key = "https://ann:${TOKEN}@h/x.git@fix/a";
    assert_eq!(split_key(key), ("https://ann:${TOKEN}@h/x.git", "fix/a"));
    assert_eq!(without_credentials(key), "https://h/x.git@fix/a");
    assert_eq!(variables(key).collect::<Vec<_>>(), ["TOKEN"]);
}

proptest! {
    #[test]
    fn arbitrary_text_causes_no_panic(text in r#"(git\+|git=|rev=|://|[/@#'"{},\[é \n\\]){0,40}"#) {
        pin(&text, |key| Some(without_credentials(split_key(key).0)));
    }
}
