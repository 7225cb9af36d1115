//! Tests of repositories, triggered runs and the outbox, and the commands that they share.

mod approvals;
mod blocked;
mod concurrency;
mod gate_override;
mod manual_runs;
mod outbox;
mod precedents;
mod pull_verdicts;
mod triggers;

use runyard_pipeline_model::SecretName;
use runyard_state::entity::{
    Approval, ForgeKind, PullRequestOrigin, RepositoryRef, RepositorySettings, RunPolicy,
    RunTrigger, TriggerEvent,
};
use runyard_state::{ChangeRepository, Command, CommandReply, RepositoryChange, SubmitRun};
use runyard_types::{DurationMs, Outcome};

use super::common::{TestEnv, project};

const ONE: &str = "version: 1\nname: one\nstages: { a: { run: 'true' } }\n";
const PULL_REQUEST: u64 = 7;

pub(crate) fn repository() -> RepositoryRef {
    (project(), "ml".parse().expect("a name"))
}

pub(crate) fn settings() -> RepositorySettings {
    RepositorySettings {
        url: "https://git.example/team/ml.git".into(),
        forge: Some(ForgeKind::Gitea),
        api: "https://git.example/api/v1".into(),
        credential: Some(SecretName::new("FORGE_TOKEN").expect("a name")),
        github_app: None,
        ssh_key: None,
        webhook_secret: None,
        poll_interval: DurationMs(30_000),
        files: vec!["runyard.yaml".into()],
        release_refs: Vec::new(),
        branch_secrets: Default::default(),
        web_ui_url: String::new(),
    }
}

pub(crate) fn change(change: RepositoryChange) -> Command {
    let command = ChangeRepository { repository: repository(), change, principal: "ops".into() };
    Command::ChangeRepository(Box::new(command))
}

/// Returns a cluster with one node and the repository.
pub(crate) fn connected() -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 4);
    env.finalize();
    env.ok(change(RepositoryChange::Add(settings())));
    env
}

fn triggered(git_ref: &str, commit: &str, event: TriggerEvent) -> RunPolicy {
    let trigger = RunTrigger {
        repository: repository().1,
        file: "runyard.yaml".into(),
        git_ref: git_ref.into(),
        commit: commit.into(),
        event,
        status_name: "runyard/one".into(),
        withheld_secrets: Default::default(),
        warnings: Vec::new(),
    };
    let no_promote = (git_ref != "refs/heads/main").then(|| "not a release ref".to_owned());
    RunPolicy { trigger: Some(Box::new(trigger)), no_promote, ..RunPolicy::default() }
}

/// Returns the policy of a push. Only `main` is a release branch.
fn push(branch: &str, commit: &str) -> RunPolicy {
    triggered(&format!("refs/heads/{branch}"), commit, TriggerEvent::Push)
}

fn pull(commit: &str, change: impl FnOnce(&mut PullRequestOrigin)) -> RunPolicy {
    let mut origin =
        PullRequestOrigin { number: PULL_REQUEST, base: "main".into(), ..Default::default() };
    change(&mut origin);
    triggered("refs/pull/7/head", commit, TriggerEvent::PullRequest(origin))
}

pub(crate) fn fork(commit: &str) -> RunPolicy {
    pull(commit, |origin| (origin.fork, origin.approval) = (true, Approval::Pending))
}

fn submission(env: &mut TestEnv, text: &str, policy: RunPolicy) -> Command {
    Command::SubmitRun(Box::new(SubmitRun { policy, ..env.submission(text) }))
}

/// Submits a run, and returns its name and whether it existed already.
fn submit(env: &mut TestEnv, text: &str, policy: RunPolicy) -> (String, bool) {
    let command = submission(env, text, policy);
    match env.ok(command) {
        CommandReply::Run { name, existed, .. } => (name.to_string(), existed),
        other => panic!("{other:?}"),
    }
}

/// Resolves and runs one task.
fn work(env: &mut TestEnv, key: &str, outcome: Outcome) {
    let task = super::common::task(key);
    env.resolve_one(&task, env.queued(&task));
    env.work(key, &["n1"], outcome);
}
