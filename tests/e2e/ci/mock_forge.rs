//! A repository on a mock forge that is connected to a cluster, and its developer's checkout.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, wait_for, write_files};
use runyard_test_forge::{MockForge, MockKind, MockPullRequest, MockStatus, TOKEN_USER};
use serde_json::Value;

pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const TOKEN: &str = "first-token-5d41402abc4b";
pub(crate) const FILE: &str = "runyard.yaml";
pub(super) const MAIN: &str = "refs/heads/main";

/// Returns the pipeline `name`, with `on_pull` as its pull request trigger.
pub(crate) fn pipeline(name: &str, on_pull: &str, stages: &str) -> String {
    format!(
        "version: 3\nname: {name}\ntriggers: {{ pull_request: {{ {on_pull} }} }}\n\
         defaults: {{ resources: {{ cpu: 0.1 }} }}\nstages:\n{stages}"
    )
}

/// Runs a program that must succeed, and returns its trimmed output.
pub(super) fn output_of(command: &mut Command) -> String {
    let output = command.output().expect("the program is installed");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[track_caller]
pub(super) fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is missing in:\n{text}");
}

fn git(dir: &Path, args: &[&str]) -> String {
    let mut command = Command::new("git");
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.env("GIT_CONFIG_NOSYSTEM", "1").current_dir(dir);
    output_of(
        command.args(["-c", "user.name=test", "-c", "user.email=t@example.invalid"]).args(args),
    )
}

/// A repository whose pipeline has the same name, and whose credential is the secret `FORGE`.
pub(crate) struct Repository<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) forge: MockForge,
    kind: MockKind,
    name: &'a str,
    checkout: PathBuf,
}

impl<'a> Repository<'a> {
    /// Creates the repository with `files` on `main`, without connecting it.
    pub(super) fn create(
        cluster: &'a Cluster,
        kind: MockKind,
        name: &'a str,
        files: &[(&str, &str)],
    ) -> Self {
        let (forge, checkout) = (MockForge::start(kind, TOKEN), cluster.folder(name));
        git(&checkout, &["init", "--quiet", "--template="]);
        let repository = Self { cluster, forge, kind, name, checkout };
        repository.commit_and_push(MAIN, files);
        repository
    }

    /// Creates and connects the repository.
    pub(crate) fn connect(
        cluster: &'a Cluster,
        kind: MockKind,
        name: &'a str,
        files: &[(&str, &str)],
    ) -> Self {
        let repository = Self::create(cluster, kind, name, files);
        cluster.set_secret("FORGE", TOKEN);
        repository.add().exits(0);
        repository
    }

    /// Runs `repos add` with an interval so long that only requested polls happen.
    pub(super) fn add(&self) -> CliOutput {
        let forge = if self.kind == MockKind::GitHub { "github" } else { "gitlab" };
        let url = self.forge.clone_url();
        let flags = ["--name", self.name, "--forge", forge, "--credential", "FORGE"];
        self.cli(&[&["repos", "add", &url, "--poll", "1h"], &flags[..]].concat())
    }

    pub(super) fn cli(&self, args: &[&str]) -> CliOutput {
        self.cluster.cli(&self.checkout, args)
    }

    #[track_caller]
    pub(super) fn poll(&self) {
        self.cli(&["repos", "poll", self.name]).exits(0);
    }

    /// Pushes a commit to a full ref, and returns its ID. A new ref starts at `main`.
    pub(super) fn push(&self, git_ref: &str, files: &[(&str, &str)]) -> String {
        let is_new = git(&self.checkout, &["for-each-ref", git_ref]).is_empty();
        git(&self.checkout, &["checkout", "-q", "--detach", if is_new { MAIN } else { git_ref }]);
        self.commit_and_push(git_ref, files)
    }

    fn commit_and_push(&self, git_ref: &str, files: &[(&str, &str)]) -> String {
        write_files(&self.checkout, files);
        let git = |args: &[&str]| git(&self.checkout, args);
        git(&["add", "--all"]);
        git(&["commit", "--quiet", "--allow-empty", "-m", git_ref]);
        git(&["update-ref", git_ref, "HEAD"]);
        git(&["push", &self.forge.git_dir().to_string_lossy(), &format!("HEAD:{git_ref}")]);
        git(&["rev-parse", "HEAD"])
    }

    /// Opens a pull request that changes `files`, polls, and returns the pull request's number.
    #[track_caller]
    pub(crate) fn open(&self, fields: MockPullRequest, files: &[(&str, &str)]) -> u64 {
        self.push(&fields.source_ref(), files);
        let number = self.forge.open_pull_request(fields);
        self.poll();
        number
    }

    /// Returns the runs that were started for a commit.
    pub(super) fn runs_of(&self, commit: &str) -> Vec<String> {
        let shown = self.cli(&["repos", "get", self.name, "-n", "0", "-o", "json"]).exits(0).json();
        let decisions = shown["decisions"].as_array().into_iter().flatten();
        let runs = decisions.filter(|one| one["commit"] == commit).map(|one| one["run"].as_str());
        runs.flatten().filter(|run| !run.is_empty()).map(str::to_owned).collect()
    }

    /// Returns the only run of a pull request's head.
    #[track_caller]
    pub(crate) fn run_of(&self, number: u64) -> String {
        let mut runs = self.runs_of(&self.forge.head(number));
        assert_eq!(runs.len(), 1, "{}", self.cli(&["repos", "get", self.name]));
        runs.remove(0)
    }

    /// Waits until a run has ended in `state`, and returns it.
    #[track_caller]
    pub(super) fn wait_run(&self, run: &str, state: &str) -> Value {
        let ended = self.cluster.wait_over(run, TIMEOUT);
        assert_eq!(ended["state"], state, "{ended}");
        ended
    }

    /// Waits until a pull request's head has a status in `state`, as GitHub spells it, whose
    /// description contains `part`.
    #[track_caller]
    pub(crate) fn wait_status(&self, number: u64, state: &str, part: &str) -> MockStatus {
        let (commit, context) = (self.forge.head(number), format!("runyard/{}", self.name));
        let spellings = match (self.kind, state) {
            (MockKind::GitLab, "pending") => ["pending", "running"],
            (MockKind::GitLab, "failure") => ["failed"; 2],
            (MockKind::GitLab, "error") => ["failed", "canceled"],
            _ => [state; 2],
        };
        wait_for(&format!("the status {state} with `{part}`"), TIMEOUT, || {
            let status = self.forge.status(&commit, &context);
            let status = status.filter(|one| {
                spellings.contains(&one.state.as_str()) && one.description.contains(part)
            });
            status.ok_or_else(|| format!("{:?}", self.forge.statuses(&commit)))
        })
    }

    /// Waits until Runyard has exactly one report on a pull request and it contains `part`.
    #[track_caller]
    pub(super) fn wait_comment(&self, number: u64, part: &str) -> String {
        wait_for(&format!("one comment with `{part}`"), TIMEOUT, || {
            let mut comments = self.forge.comments(number);
            comments
                .retain(|it| it.author == TOKEN_USER && !it.body.starts_with("<!-- runyard-reply"));
            match comments.as_slice() {
                [only] if only.body.contains(part) => Ok(only.body.clone()),
                _ => Err(format!("{comments:?}")),
            }
        })
    }
}
