//! Starts releases: by a push, by new data, by a submission beside those, at a ref, or by a retry.

use std::collections::BTreeMap;

use runyard_leader::repeat::repeating_run;
use runyard_leader::run_policy::concurrency_groups;
use runyard_pipeline::{Pipeline, retain_stages};
use runyard_state::entity::{Approval, ManualStart, PullRequestOrigin, RunState, TriggerEvent};
use runyard_state::{AddDatasetVersion, Command, RetryRun, State, SubmitRun, VersionContent};
use runyard_types::{Digest, ProjectName};

use super::pipelines::ReleasePipeline;
use super::repository::SimRepository;
use super::{ADMIN, DATASET, MODEL, REGION, name, poller};
use crate::random::SimRng;

/// Developers start nothing while this many runs of the repository's code are unfinished.
const UNFINISHED_MAX: usize = 4;

/// Starts a run in a random way. A push needs no command, because the leader polls for it.
pub(crate) fn start_run(
    state: &State,
    repository: &mut SimRepository,
    now: u64,
    random: &mut SimRng,
) -> Option<Command> {
    let runs = || state.runs.values().filter(|run| run.code_root.is_some());
    // Runs often overlap, but a steady stream of them would supersede every approval.
    let unfinished = runs().filter(|run| !run.state.is_final()).count();
    if unfinished >= UNFINISHED_MAX || !random.chance(1_000 >> unfinished) {
        return None;
    }

    let (project, head) = (ProjectName::default_project(), repository.head);
    let recent = repository.log(head).nth(random.below(4) as usize).unwrap_or(head);
    let (pipeline, commit) = match random.below(100) {
        0..42 => {
            repository.head = repository.commit(head, random);
            return None;
        }
        42..48 => return Some(add_data(DATASET, now)),
        48..58 => {
            let ended = runs().filter(|run| run.state.is_final());
            let failed = Vec::from_iter(ended.filter(|run| run.state != RunState::Succeeded));
            let (run, principal) = (random.pick(&failed)?.name.clone(), ADMIN.to_owned());
            return Some(Command::RetryRun(RetryRun { project, run, stage: None, principal }));
        }
        58..61 => return Some(open_pull_request(state, repository, now, random)),
        61..67 if state.version_has_release_policy() => {
            return start_without_checkout(state, repository, now, random);
        }
        61..77 => (ReleasePipeline::Ship, recent),
        // A commit that is not pushed, on top of the head or on a branch that has diverged.
        77..85 => (ReleasePipeline::Ship, repository.commit(recent, random)),
        85..89 => (ReleasePipeline::Rival, recent),
        _ => {
            // The version may not exist.
            let versions = state.model(&project, &name(MODEL))?.versions.len() as u64;
            let version = random.chance(300).then(|| random.between(1, versions + 1));
            (ReleasePipeline::Redeploy { version, is_large: random.chance(600) }, recent)
        }
    };
    let mut submission = repository.submission(state, pipeline, commit, now, random);
    if matches!(pipeline, ReleasePipeline::Ship) && repository.habits.has_regions(state) {
        leave_out_stages(&mut submission, random);
    }
    Some(Command::SubmitRun(Box::new(submission)))
}

/// Makes half of the runs partial: up to staging, without one region, or without the gate.
fn leave_out_stages(submission: &mut SubmitRun, random: &mut SimRng) {
    let omitted: &[&str] = match random.below(8) {
        0 => &["smoke", "production", REGION],
        1 => &[REGION],
        2 => &["train", "eval", "gate", "staging", "smoke"],
        3 => &["train", "eval", "gate", "staging", "smoke", "production"],
        _ => return,
    };

    let full = submission.pipeline.clone();
    let names = full.stages.iter().map(|stage| stage.name.clone());
    retain_stages(
        &mut submission.pipeline,
        &names.filter(|it| !omitted.contains(&it.as_str())).collect(),
    );
    submission.policy.note_omitted_stages(&submission.pipeline, &full);
    submission.policy.note_staging_stages(&submission.pipeline, &full);
}

/// Builds a user's run at the head of the release ref, or a repeat of an earlier run.
fn start_without_checkout(
    state: &State,
    repository: &SimRepository,
    now: u64,
    random: &mut SimRng,
) -> Option<Command> {
    let mut submission =
        repository.submission(state, ReleasePipeline::Ship, repository.head, now, random);
    if random.chance(500) {
        let manual = ManualStart { has_release_code: true, ..ManualStart::default() };
        submission.policy.manual = Some(Box::new(manual));
        return Some(poller::triggered(submission, poller::RELEASE_REF, TriggerEvent::Manual));
    }

    let earlier_runs = Vec::from_iter(state.runs.values().filter(|run| run.code_root.is_some()));
    let repeat = repeating_run(random.pick(&earlier_runs)?, &BTreeMap::new()).ok()?;
    let mut submission = SubmitRun {
        pipeline: Pipeline::clone(&repeat.pipeline),
        code_root: repeat.code_root,
        git: repeat.git,
        pinned: repeat.pinned,
        policy: repeat.policy,
        ..submission
    };
    submission.policy.groups = concurrency_groups(&submission).ok()?;
    Some(Command::SubmitRun(Box::new(submission)))
}

/// Builds the run of a fork's pull request, which waits for an approval and may release nothing.
fn open_pull_request(
    state: &State,
    repository: &mut SimRepository,
    now: u64,
    random: &mut SimRng,
) -> Command {
    let commit = repository.commit(repository.head, random);
    let origin = PullRequestOrigin {
        number: 1,
        base: "main".to_owned(),
        fork: true,
        approval: Approval::Pending,
        changed_gates: vec![name("gate")],
        ..Default::default()
    };
    let submission = repository.submission(state, ReleasePipeline::Ship, commit, now, random);
    poller::triggered(submission, "refs/pull/1/head", TriggerEvent::PullRequest(origin))
}

pub(crate) fn add_data(dataset: &str, now: u64) -> Command {
    Command::AddDatasetVersion(Box::new(AddDatasetVersion {
        project: ProjectName::default_project(),
        dataset: name(dataset),
        content: upload(now),
        in_place: None,
        base: None,
        message: String::new(),
        principal: ADMIN.to_owned(),
    }))
}

/// Returns content that differs from that of any other time.
pub(crate) fn upload(now: u64) -> VersionContent {
    VersionContent { root: Digest::of(format!("upload {now}").as_bytes()), bytes: 1, files: 1 }
}
