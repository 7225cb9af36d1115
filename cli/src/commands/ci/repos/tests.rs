//! Tests how flags become settings, and how a repository is printed.

use clap::Parser;
use runyard_output::{Printable as _, RenderOptions};

use super::settings::{default_name, resolve_url};
use super::*;

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    settings: SettingsArgs,
}

fn old() -> v1::RepositorySettings {
    v1::RepositorySettings {
        url: "https://git.example:3000/o/r.git".into(),
        forge: "gitea".into(),
        api: "https://git.example:3000/api/v1".into(),
        webhook_secret: "HOOK".into(),
        poll_ms: 5_000,
        release: vec!["main".into(), "v*".into()],
        link: "https://gpu.example:7443".into(),
        ..Default::default()
    }
}

fn set(url: Option<&str>, flags: &[&str]) -> v1::RepositorySettings {
    let flags = Flags::try_parse_from(["set"].iter().chain(flags)).expect("valid flags");
    flags.settings.apply(url.map(str::to_owned), old())
}

#[test]
fn set_changes_only_the_given_flags_and_an_empty_value_clears() {
    assert_eq!(set(None, &["--poll", "1m"]), v1::RepositorySettings { poll_ms: 60_000, ..old() });
    assert_eq!(set(None, &["--release", "stable"]).release, ["stable"]);
    let cleared = set(None, &["--release", "", "--webhook-secret", "", "--poll", ""]);
    assert!(cleared.release.is_empty() && cleared.webhook_secret.is_empty());
    assert_eq!(cleared.poll_ms, 0);
}

#[test]
fn api_is_derived_again_for_another_forge_or_host() {
    assert_eq!(set(None, &["--forge", "none"]).api, "");
    assert_eq!(set(Some("https://other.example/o/r.git"), &[]).api, "");
    assert_eq!(set(Some("git@git.example:o/r.git"), &[]).api, old().api);
}

#[test]
fn default_name_is_the_last_part_of_the_url() {
    for (url, name) in [
        ("https://github.com/o/Churn.git", "churn"),
        ("git@git.example:ml.git", "ml"),
        ("/srv/my models/.git/", "my-models"),
        ("https://user:hunter2@git.example?token=hunter2", "git.example"),
    ] {
        assert_eq!(default_name(url).expect(url), name);
    }
    assert!(default_name("/").is_err());
}

#[test]
fn only_a_relative_path_is_made_absolute() {
    for url in ["https://git.example/o/r", "git@git.example:o/r", "/srv/missing"] {
        assert_eq!(resolve_url(url).expect(url), url);
    }
    assert!(resolve_url(".").expect("the current directory").starts_with('/'));
    assert!(resolve_url("no/such/directory").is_err());
}

#[test]
fn details_show_problems_and_decisions_without_control_characters() {
    let decision = v1::TriggerDecision {
        at_ms: 1_000,
        r#ref: "refs/heads/a\u{1b}[2J".into(),
        commit: "0123456789abcdef".into(),
        subject: "fix\r\u{7}".into(),
        reason: "no trigger matches".into(),
        ..Default::default()
    };
    let problem = v1::RepositoryProblem { error: "denied\u{1b}".into(), remedy: "renew it".into() };
    let repository = v1::Repository {
        project: "default".into(),
        name: "ml".into(),
        settings: Some(old()),
        polled_ms: 1_000,
        problems: vec![problem],
        decisions: vec![decision; 3],
        undelivered: 2,
        ..Default::default()
    };
    let look = RenderOptions { now_ms: 4_000, wide: false, width: None, color: false };
    let text = |limit| {
        RepositoryView { repository: &repository, decision_limit: limit }.text(&look).expect("text")
    };
    let shown = text(2);
    assert!(!shown.contains(|c: char| c.is_control() && c != '\n'), "{shown:?}");
    for expected in [
        "✗ error",
        "https://gpu.example:7443/hooks/default/ml (secret HOOK)",
        "3s ago",
        "2 updates",
        "help: renew it",
        "01234567",
        "and 1 older",
    ] {
        assert!(shown.contains(expected), "{expected} is missing in\n{shown}");
    }
    assert_eq!(text(0).matches("no trigger matches").count(), 3);
}

#[test]
fn working_copy_without_a_release_branch_gets_a_warning() {
    let folder = tempfile::tempdir().expect("a directory");
    let warns = |release: Vec<String>| {
        let url = folder.path().display().to_string();
        let settings = Some(v1::RepositorySettings { url, release, ..old() });
        working_copy_warning(&v1::Repository { settings, ..Default::default() }).is_some()
    };
    assert!(!warns(Vec::new()));

    std::fs::create_dir(folder.path().join(".git")).expect("a directory");
    assert!(warns(Vec::new()));
    assert!(!warns(vec!["main".into()]));
}
