//! A local bare repository with a clone, and the `runyard repos` commands that tests use on it.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, write_files};
use serde_json::Value;

const RUN_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs git in `dir` without the user's settings, and returns its output.
#[track_caller]
pub(super) fn git(dir: &Path, args: &[&str]) -> String {
    let mut command = Command::new("git");
    command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1");
    command.args(["-c", "user.name=Test", "-c", "user.email=test@example.com"]);
    command.args(["-c", "protocol.file.allow=always"]).args(args).current_dir(dir);
    output_of(command, "").trim().to_owned()
}

/// Runs `command` with `input` on its stdin, and returns its output.
#[track_caller]
pub(super) fn output_of(mut command: Command, input: &str) -> String {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the program starts");
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("the input is read");
    let output = child.wait_with_output().expect("the program ends");
    assert!(output.status.success(), "{:?}: {output:?}", command.get_args());
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// A repository whose default branch is `main`.
pub(super) struct GitRepo {
    name: &'static str,
    pub(super) url: String,
    /// The clone in which the test commits.
    pub(super) work: PathBuf,
}

impl GitRepo {
    pub(super) fn new(cluster: &Cluster, name: &'static str) -> Self {
        let (bare, work) = (cluster.folder(&format!("{name}.git")), cluster.folder(name));
        let url = bare.display().to_string();
        git(&bare, &["init", "--bare", "--initial-branch=main"]);
        git(&work, &["init", "--initial-branch=main"]);
        git(&work, &["remote", "add", "origin", &url]);
        Self { name, url, work }
    }

    #[track_caller]
    pub(super) fn git(&self, args: &[&str]) -> String {
        git(&self.work, args)
    }

    /// Writes `files`, commits all changes, and returns the commit.
    pub(super) fn commit(&self, message: &str, files: &[(&str, &str)]) -> String {
        write_files(&self.work, files);
        self.git(&["add", "--all"]);
        self.git(&["commit", "--allow-empty", "-m", message]);
        self.git(&["rev-parse", "HEAD"])
    }

    /// Force-pushes the clone's head to `branch`.
    pub(super) fn push(&self, branch: &str) {
        self.git(&["push", "--force", "origin", &format!("HEAD:refs/heads/{branch}")]);
    }

    /// Runs `runyard repos VERB NAME`.
    pub(super) fn repos(&self, cluster: &Cluster, verb: &str, flags: &[&str]) -> CliOutput {
        cluster.cli(cluster.root(), &[&["repos", verb, self.name], flags].concat())
    }

    /// Connects the repository. After the first poll, it is polled only on request.
    #[track_caller]
    pub(super) fn add(&self, cluster: &Cluster, flags: &[&str]) -> Decisions {
        let args = [&["repos", "add", &self.url, "--poll", "1h", "-o", "json"], flags].concat();
        Decisions::of(cluster.cli(cluster.root(), &args))
    }

    #[track_caller]
    pub(super) fn poll(&self, cluster: &Cluster) -> Decisions {
        Decisions::of(self.repos(cluster, "poll", &["-o", "json"]))
    }

    /// Commits `files`, pushes them to `branch`, and polls.
    #[track_caller]
    pub(super) fn publish(
        &self,
        cluster: &Cluster,
        branch: &str,
        files: &[(&str, &str)],
    ) -> Decisions {
        self.commit(&format!("change {} files", files.len()), files);
        self.push(branch);
        self.poll(cluster)
    }
}

/// A repository's decisions, newest first.
pub(super) struct Decisions(pub(super) Vec<Value>);

impl Decisions {
    #[track_caller]
    fn of(output: CliOutput) -> Self {
        let repository = output.exits(0).json();
        assert!(repository["problems"].as_array().is_none_or(Vec::is_empty), "{repository}");
        Self(repository["decisions"].as_array().cloned().unwrap_or_default())
    }

    /// Returns the run that the newest decision started.
    #[track_caller]
    pub(super) fn run(&self) -> String {
        let run = self.0.first().and_then(|decision| decision["run"].as_str());
        assert!(run.is_some_and(|run| !run.is_empty()), "no run started: {:#?}", self.0.first());
        run.unwrap_or_default().to_owned()
    }

    /// Asserts that the newest decision started no run, and that its reason has `words`.
    #[track_caller]
    pub(super) fn assert_no_run(&self, words: &str) {
        let decision = self.0.first().expect("a decision");
        assert!(decision["run"].as_str().is_none_or(str::is_empty), "{decision}");
        assert!(decision["reason"].as_str().is_some_and(|why| why.contains(words)), "{decision}");
    }
}

/// Returns the project's runs.
#[track_caller]
pub(super) fn runs(cluster: &Cluster) -> Vec<Value> {
    let list = cluster.cli(cluster.root(), &["ps", "--all", "-o", "json"]).exits(0).json();
    list["items"].as_array().cloned().unwrap_or_default()
}

/// Waits for a run to end in `state`, and returns its description.
#[track_caller]
pub(super) fn ended(cluster: &Cluster, run: &str, state: &str) -> Value {
    let run = cluster.wait_over(run, RUN_TIMEOUT);
    assert_eq!(run["state"], state, "{run}");
    run
}

/// Returns the first task of a stage.
#[track_caller]
pub(super) fn task<'a>(run: &'a Value, stage: &str) -> &'a Value {
    let stages = run["stages"].as_array().expect("stages");
    &stages.iter().find(|one| one["name"] == stage).expect("the stage")["tasks"][0]
}
