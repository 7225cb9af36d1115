//! Turns a commit into a run: checks it out, stores it, limits what the run may do, and submits it.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_git::Commit;
use runyard_leader::run_policy::{check_secret_not_reserved, concurrency_groups, may_get_secret};
use runyard_leader::triggers::NoRun;
use runyard_pipeline::IfRunning;
use runyard_proto::v1;
use runyard_replication::ProposalError;
use runyard_requests::admission::storage_quota;
use runyard_state::entity::{
    CheckOutcome, CommitAncestry, ConcurrencyGroup, GroupName, ManualStart, RunPolicy, RunTrigger,
    TriggerEvent, TriggerOwner,
};
use runyard_state::{Command, CommandError, DataTriggerChange, IdempotencyKey, State, SubmitRun};
use runyard_support::truncate_with_ellipsis;
use runyard_transport::task::blocking;
use runyard_types::Uid;
use tonic::Code;

use super::files::ValidFile;
use super::pass::{Failure, Poll, TEXT_BYTES_MAX, short_id};
use super::snapshot;
use crate::repositories::problem::Problem;

/// A run that a trigger has decided to start.
pub(super) struct RunRequest<'a> {
    pub(super) trigger: RunTrigger,
    /// The commit to check out. For a pull request that is judged as merged, it is the merge, with the
    /// author and subject of the head that `trigger` names.
    pub(super) commit: &'a Commit,
    /// The value of `git.branch`.
    pub(super) branch: String,
    pub(super) file: &'a Arc<ValidFile>,
    pub(super) params: &'a BTreeMap<String, String>,
    /// For a fork, the commit whose submodule and LFS servers may be contacted.
    pub(super) trusted_commit: Option<&'a str>,
}

impl Poll<'_> {
    /// Submits the run. The state refuses a second one for the same trigger.
    pub(super) async fn submit(&mut self, request: RunRequest<'_>) -> Result<(), Failure> {
        Box::pin(self.submit_with(request, /* catches_up */ false)).await
    }

    /// Like [`Self::submit`]. The runs of a schedule that `catches_up` on missed days queue behind each
    /// other, whatever the file says.
    pub(super) async fn submit_with(
        &mut self,
        request: RunRequest<'_>,
        catches_up: bool,
    ) -> Result<(), Failure> {
        // Record the decisions on earlier commits first, so that the history stays in order.
        self.flush_updates().await?;

        let trigger = &request.trigger;
        let no_promote_reason = match trigger.event {
            TriggerEvent::PullRequest(_) => Some("the run is for a pull request".to_owned()),
            _ if self.is_release_ref(&trigger.git_ref) => None,
            _ => Some(format!("{} is not a release ref", trigger.git_ref)),
        };
        if no_promote_reason.is_none() {
            self.check_not_older(trigger).await?;
        }

        // Protects the commit's files from garbage collection until the run refers to them.
        let _guard = self.ctx.store.guard_against_collection();
        let mut command = self.prepare(request, no_promote_reason, None).await?;
        command.policy.groups = concurrency_groups(&command).map_err(Failure::invalid)?;
        if catches_up {
            let name = GroupName::Custom(format!("missed days of {}", command.pipeline.name));
            let groups = &mut command.policy.groups;
            groups.iter_mut().for_each(|group| group.if_running = IfRunning::Queue);
            groups.push(ConcurrencyGroup { name, if_running: IfRunning::Queue });
        }

        let is_pull_request = command.policy.pull_request().is_some();
        match self.ctx.replicated.propose(Command::SubmitRun(Box::new(command))).await {
            Ok(_) => Ok(self.flush_updates().await?),
            // Another run of the concurrency group is unfinished, and the file has `if-running: skip`.
            // The skip must not pass a pull request's required check.
            Err(ProposalError::Refused(CommandError::Conflict { what: conflict })) => {
                if is_pull_request {
                    let reason = format!("{conflict}; push again when it has");
                    Err(NoRun::Reported(CheckOutcome::Waiting(reason)).into())
                } else {
                    Err(Failure::ignored(conflict))
                }
            }
            Err(
                error @ (ProposalError::Refused(CommandError::Invalid { .. })
                | ProposalError::TooLarge { .. }),
            ) => Err(Failure::invalid(error.to_string())),
            Err(error) => Err(Failure::Retry(error.into())),
        }
    }

    /// Builds the submission, and limits what its run may do. The caller holds the store's collection
    /// guard, and adds the concurrency groups.
    pub(super) async fn prepare(
        &mut self,
        request: RunRequest<'_>,
        no_promote_reason: Option<String>,
        manual: Option<ManualStart>,
    ) -> Result<SubmitRun, Failure> {
        let (mut command, warnings) = self.build(&request).await?;
        let trigger = &request.trigger;
        // Set if a data trigger started the run.
        let firing = trigger.event.firing().cloned().map(Box::new);
        command.data_trigger = firing.is_some().then(|| {
            DataTriggerChange::Fire(TriggerOwner::Repository {
                repository: trigger.repository.clone(),
                file: trigger.file.clone(),
            })
        });

        // A run that may not release takes `notify:` and `concurrency:` from the default branch. Any
        // branch could otherwise call the webhook URLs in secrets, or hold up other runs.
        if no_promote_reason.is_some() {
            let files = self.default_branch_files().await?;
            let default_pipeline = files.get(&trigger.file).and_then(|file| file.pipeline());
            command.pipeline.notify =
                default_pipeline.map(|pipeline| pipeline.notify.clone()).unwrap_or_default();
            command.pipeline.concurrency =
                default_pipeline.and_then(|pipeline| pipeline.concurrency.clone());
        }

        // A pull request's `file` has the list of its base, which the submitted text lacks.
        let ignored = &request.file.parsed.pipeline.ignored_warnings;
        command.pipeline.ignored_warnings.clone_from(ignored);

        let warnings = [request.trigger.warnings.clone(), warnings].concat();
        let trigger = Some(Box::new(RunTrigger { warnings, ..request.trigger }));
        command.policy = RunPolicy {
            trigger,
            no_promote: no_promote_reason,
            data_firing: firing,
            manual: manual.map(Box::new),
            ..RunPolicy::default()
        };
        limit_secrets(&self.ctx.replicated.local_view().state, &mut command)?;
        Ok(command)
    }

    /// Starts no run for an ancestor of the commit of the newest release run, as after a force push that
    /// rewinds a branch. The release policy would skip its release, but only after the training.
    async fn check_not_older(&self, trigger: &RunTrigger) -> Result<(), Failure> {
        // A release line groups the runs whose releases must stay in commit order.
        let newest = self.repository.newest_release_runs.get(&trigger.release_line());
        let Some((run, newer)) = newest.filter(|(_, commit)| *commit != trigger.commit) else {
            return Ok(());
        };

        // Try to fetch the newer commit: a new leader's mirror may lack it, and so may the git server.
        let _ = self.fetch_commit(&trigger.git_ref, newer).await;
        if self.mirror.merge_base(newer, &trigger.commit).await?.as_ref() != Some(&trigger.commit) {
            return Ok(());
        }

        Err(Failure::ignored(format!(
            "{run} has run the newer commit {}, and an older commit is never released after a newer \
             one; push a revert, or use `runyard rollback`",
            short_id(newer)
        )))
    }

    /// Stores the commit's files and validates the submission. Also returns the files' warnings.
    async fn build(&self, request: &RunRequest<'_>) -> Result<(SubmitRun, Vec<String>), Failure> {
        let RunRequest { trigger, commit, .. } = request;
        let project = self.repository.project.clone();
        storage_quota::check_storage_quota(&self.ctx.replicated, &self.ctx.store, &project)
            .map_err(|status| Problem::transient(status.message()))?;

        let (file, path, params) =
            (Arc::clone(request.file), trigger.file.clone(), request.params.clone());
        let file = blocking(move || file.with_params(&path, &params)).await;
        let file = file.map_err(Problem::transient)?.map_err(Failure::invalid)?;

        let _permit = self.transfer_permits.acquire().await;
        let commits = (commit.id.as_str(), request.trusted_commit);
        let checkout = snapshot::check_out(&self.mirror, commits, &trigger.file, &file).await?;
        let git = v1::Git {
            commit: trigger.commit.clone(),
            branch: request.branch.clone(),
            author: truncate_with_ellipsis(&commit.author, TEXT_BYTES_MAX),
            subject: truncate_with_ellipsis(&commit.subject, TEXT_BYTES_MAX),
            dirty: false,
            remote: self.repository.settings.url.clone(),
            tag: trigger.git_ref.strip_prefix("refs/tags/").unwrap_or_default().to_owned(),
        };

        let ancestry = self.mirror.ancestry(&commit.id, CommitAncestry::ANCESTORS_MAX + 1).await?;
        let commits = ancestry
            .into_iter()
            .map(|ancestor| v1::LoggedCommit { id: ancestor.id, committed_ms: ancestor.time_ms });
        let commit_log = Some(v1::CommitLog { commits: commits.collect(), shallow: false });

        let idempotency = IdempotencyKey {
            principal: self.principal(),
            key: Uid(ulid::Ulid::generate()),
            request: trigger.dedup_key(),
        };
        let ctx = self.ctx.clone();
        let path = trigger.file.clone();
        let params = request.params.clone();
        let pinned_inputs = trigger.event.firing().map_or_else(BTreeMap::new, |firing| {
            self.ctx.replicated.local_view().state.pins_of_firing(&project, firing)
        });

        let build = move || {
            let stored = snapshot::store(&ctx.store, &project, checkout.path(), &path, &file)?;
            let submission = v1::SubmitRequest {
                project: project.to_string(),
                pipeline: file.text.clone(),
                file_name: path,
                commit_log,
                params,
                // The trigger decides whether the run may release, so it is never an experiment.
                release: true,
                code_root: stored.code_root.to_string(),
                files: stored
                    .files
                    .into_iter()
                    .map(|(name, root)| (name, root.to_string()))
                    .collect(),
                ..Default::default()
            };
            match ctx.host.validate_commit_run(&submission, &pinned_inputs, idempotency, git) {
                Ok(command) => Ok((command, stored.warnings)),
                Err(status) if status.code() == Code::InvalidArgument => {
                    Err(Failure::invalid(truncate_with_ellipsis(status.message(), 8 << 10)))
                }
                Err(status) => Err(Problem::transient(status.message()).into()),
            }
        };
        blocking(build).await.map_err(Problem::transient)?
    }
}

/// Removes the secrets that the run may not get from its stages. Their names are part of the cache
/// key, so a result that was made without them is never restored for a release.
///
/// A secret that is not set fails its stage instead of the submission, so that `runyard retry` can
/// resume the run once it is.
fn limit_secrets(state: &State, command: &mut SubmitRun) -> Result<(), Failure> {
    let SubmitRun { project, pipeline, policy, .. } = command;
    let mut withheld = Vec::new();
    pipeline.change_definitions(|stage| -> Result<(), Failure> {
        for secret in std::mem::take(&mut stage.secrets) {
            check_secret_not_reserved(state, project, &secret)
                .map_err(|reason| Failure::invalid(format!("stage {}: {reason}", stage.name)))?;
            if may_get_secret(state, project, policy, &secret) {
                stage.secrets.insert(secret);
            } else {
                let placeholder = runyard_text::index_placeholder(secret.as_str());
                stage.env.extend(placeholder.map(|value| (secret.to_string(), value)));
                withheld.push(secret);
            }
        }
        Ok(())
    })?;

    if let Some(trigger) = &mut policy.trigger {
        trigger.withheld_secrets.extend(withheld);
    }
    Ok(())
}
