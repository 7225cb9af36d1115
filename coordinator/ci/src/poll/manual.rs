//! Starts a run at a ref for a user, in the way that a push to that ref would.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_git::Commit;
use runyard_leader::publishing_stages::leave_out_publishing_stages;
use runyard_leader::run_policy::concurrency_groups;
use runyard_pipeline::{Pipeline, resolve_date_param};
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::{ManualStart, RepositoryRef, RunTrigger, TriggerEvent};
use runyard_state::{Command, CommandReply, IdempotencyKey, SubmitRun};
use runyard_transport::RequestKey;
use tonic::Status;

use super::files::ValidFile;
use super::pass::{Failure, Poll, PollCache, reason_of, short_id};
use super::submit::RunRequest;
use crate::context::CiContext;

/// A pipeline file at a ref, as a user names it.
#[derive(Debug)]
pub struct RefTarget {
    pub repository: RepositoryRef,
    /// One of the repository's connected files.
    pub file: String,
    /// A branch, tag or commit; empty for the default branch.
    pub ref_text: String,
    /// Why the user may not, or does not want to, promote and deploy.
    pub no_promote: Option<String>,
}

/// What a run at a ref would have.
#[derive(Debug)]
pub struct RefPreview {
    pub pipeline: Pipeline,
    pub commit: String,
    pub no_promote: Option<String>,
}

/// A user's settings for a run at a ref.
#[derive(Debug)]
pub struct RefRunOptions {
    pub params: BTreeMap<String, String>,
    /// For one of a range of days, the parameter that holds the date. Otherwise empty.
    pub date_param: String,
    pub no_cache: bool,
    pub priority: i32,
    pub idempotency: IdempotencyKey,
    pub request_key: Option<RequestKey>,
}

/// A target whose commit has been fetched.
struct ResolvedTarget {
    trigger: RunTrigger,
    commit: Commit,
    file: Arc<ValidFile>,
    has_release_code: bool,
    no_promote: Option<String>,
}

/// Reads the target's pipeline file, and changes nothing in the cluster.
pub async fn preview_ref(ctx: &CiContext, target: &RefTarget) -> Result<RefPreview, Status> {
    let _turn = ctx.repositories.take_turn(&target.repository).await;
    let mut cache = PollCache::default();
    let poll = open(ctx, target, &mut cache).await?;

    let resolved = Box::pin(poll.resolve_target(target)).await;
    let ResolvedTarget { commit, file, no_promote, .. } =
        resolved.map_err(|failure| poll.failure_status(failure))?;
    Ok(RefPreview { pipeline: file.parsed.pipeline.clone(), commit: commit.id, no_promote })
}

/// Submits a run of the target. Returns the state's reply, and the submission.
pub async fn start_at_ref(
    ctx: &CiContext,
    target: &RefTarget,
    options: RefRunOptions,
) -> Result<(CommandReply, Box<SubmitRun>), Status> {
    // No poll may submit a newer commit between the look at the ref and this submission.
    let _turn = ctx.repositories.take_turn(&target.repository).await;
    let mut cache = PollCache::default();
    let mut poll = open(ctx, target, &mut cache).await?;

    let _guard = ctx.store.guard_against_collection();
    let prepared = Box::pin(poll.prepare_manual_run(target, &options.params)).await;
    let mut submission = Box::new(SubmitRun {
        idempotency: options.idempotency,
        no_cache: options.no_cache,
        priority: options.priority,
        ..prepared.map_err(|failure| poll.failure_status(failure))?
    });
    let SubmitRun { pipeline, params, .. } = &mut *submission;
    resolve_date_param(pipeline, &options.date_param, params).map_err(Status::invalid_argument)?;
    submission.policy.groups = concurrency_groups(&submission).map_err(Status::invalid_argument)?;
    ctx.host.check_earlier_sweeps(&submission).await?;

    let command = Command::SubmitRun(submission.clone());
    Ok((propose_idempotent(&ctx.replicated, options.request_key, command).await?, submission))
}

async fn open<'a>(
    ctx: &'a CiContext,
    target: &RefTarget,
    cache: &'a mut PollCache,
) -> Result<Poll<'a>, Status> {
    let view = ctx.replicated.local_view();
    let (_, name) = &target.repository;
    let repository = view.state.ci.repositories.get(&target.repository);
    let repository =
        repository.ok_or_else(|| Status::not_found(format!("repository `{name}` was removed")))?;
    if repository.paused {
        return Err(Status::failed_precondition(format!(
            "repository `{name}` is paused; an operator can resume it with `runyard repos resume {name}`"
        )));
    }

    let mirror =
        ctx.repository_access.mirror(&view.state, &target.repository, &repository.settings).await;
    let mirror = mirror.map_err(|problem| {
        Status::failed_precondition(format!("{}; {}", problem.error, problem.remedy))
    })?;
    Ok(Poll::new(ctx, Arc::clone(repository), mirror, cache))
}

impl Poll<'_> {
    async fn prepare_manual_run(
        &mut self,
        target: &RefTarget,
        params: &BTreeMap<String, String>,
    ) -> Result<SubmitRun, Failure> {
        let ResolvedTarget { trigger, commit, file, has_release_code, no_promote } =
            self.resolve_target(target).await?;

        let branch = trigger.git_ref.strip_prefix("refs/heads/").unwrap_or_default().to_owned();
        let (commit, file) = (&commit, &file);
        let request = RunRequest { trigger, commit, branch, file, params, trusted_commit: None };
        let manual = ManualStart { has_release_code, ..ManualStart::default() };
        let mut submission = self.prepare(request, no_promote, Some(manual)).await?;

        let warnings = leave_out_publishing_stages(&mut submission.pipeline, &submission.policy);
        if let Some(manual) = &mut submission.policy.manual {
            manual.warnings = warnings;
        }
        Ok(submission)
    }

    async fn resolve_target(&self, target: &RefTarget) -> Result<ResolvedTarget, Failure> {
        let (git_ref, commit) = self.resolve_ref(&target.ref_text).await?;
        let file = self.file_at(&commit.id, &target.file).await?;
        let file = Arc::clone(file.valid(&target.file).map_err(Failure::invalid)?);

        let has_release_code = git_ref.as_ref().is_some_and(|name| self.is_release_ref(name));
        let trigger = RunTrigger {
            repository: self.repository.name.clone(),
            file: target.file.clone(),
            git_ref: git_ref.unwrap_or_else(|| commit.id.clone()),
            commit: commit.id.clone(),
            event: TriggerEvent::Manual,
            status_name: String::new(),
            withheld_secrets: BTreeSet::new(),
            warnings: Vec::new(),
        };

        let no_promote = match &target.no_promote {
            _ if !has_release_code => Some(format!("{} is not a release ref", trigger.git_ref)),
            Some(reason) => Some(reason.clone()),
            None => self.describe_newer_release(&trigger).await?,
        };
        Ok(ResolvedTarget { trigger, commit, file, has_release_code, no_promote })
    }

    /// Says why the commit may not be released, if it lacks that of the last release run of the
    /// file, or of its own release line.
    ///
    /// The release policy orders diverged commits by their submission, so an old tag would overtake a
    /// newer one. The default branch is compared only with its own runs, as for a schedule.
    async fn describe_newer_release(
        &self,
        trigger: &RunTrigger,
    ) -> Result<Option<String>, Failure> {
        let own_line = trigger.release_line();
        let is_default = self.is_default_branch(&trigger.git_ref);
        let newest_runs = &self.repository.newest_release_runs;
        let last_of_file = newest_runs
            .iter()
            .filter(|(line, _)| line.file == trigger.file && !is_default)
            .map(|(_, newest)| newest)
            .max_by_key(|(run, _)| run.number);

        for (run, commit) in last_of_file.into_iter().chain(newest_runs.get(&own_line)) {
            // The mirror has the whole history of the ref, so a commit that it lacks is no ancestor.
            if self.mirror.merge_base(commit, &trigger.commit).await?.as_ref() != Some(commit) {
                return Ok(Some(format!(
                    "{} lacks commit {} of the later release run {run}; to go back, use `runyard rollback`",
                    trigger.git_ref,
                    short_id(commit)
                )));
            }
        }
        Ok(None)
    }

    fn failure_status(&self, failure: Failure) -> Status {
        let name = &self.repository.name;
        match failure {
            Failure::NoRun(no_run) => Status::invalid_argument(reason_of(&no_run)),
            Failure::Retry(problem) if problem.needs_action => {
                let problem = problem.for_repository(&self.repository);
                Status::failed_precondition(format!("{}; {}", problem.error, problem.remedy))
            }
            Failure::Retry(problem) => Status::failed_precondition(format!(
                "{}; no run of repository `{name}` was started, so try again when that is resolved",
                problem.error
            )),
        }
    }
}
