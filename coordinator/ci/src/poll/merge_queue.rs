//! Gives the commits of a forge's merge queue the status that their base branch requires.
//!
//! Anyone who can push can create a branch that looks like a queue's. So the base branch supplies the
//! trigger, and a changed gate counts only as an operator has approved it for a pull request.

use runyard_git::Commit;
use runyard_leader::merge_queue::queued_pull_request;
use runyard_leader::triggers::{NoRun, PullRequestFacts};
use runyard_pipeline::{Pipeline, Start};
use runyard_state::PollUpdate;
use runyard_state::entity::{CheckOutcome, CommitCheck, ForgeKind, PullRequestOrigin};
use runyard_types::StageName;

use super::files::{PipelineFiles, Submodules, imported_paths};
use super::pass::{ALL_FILES, Failure, Poll, reason_of, short_id};
use super::pull_base::FileVersions;
use super::pull_start::{base_trigger, file_in, status_suffix};
use super::submit::RunRequest;
use crate::repositories::problem::Problem;

/// A commit of a merge queue.
struct QueueEntry<'a> {
    git_ref: &'a str,
    commit: &'a Commit,
    origin: PullRequestOrigin,
    base_commit: String,
}

impl Poll<'_> {
    /// Handles every pipeline file for the new head of a merge queue's ref.
    pub(super) async fn handle_merge_queue(
        &mut self,
        git_ref: &str,
        commit: &Commit,
    ) -> Result<(), Problem> {
        let replaced = self.unfinished_runs(|_, trigger| {
            trigger.git_ref == git_ref && trigger.commit != commit.id
        });
        self.cancel(&replaced, &format!("replaced by commit {}", short_id(&commit.id))).await?;

        let entry = match self.queue_entry(git_ref, commit) {
            Ok(entry) => entry,
            Err(reason) => {
                return self.record_no_run(git_ref, commit.into(), ALL_FILES, reason).await;
            }
        };
        self.fetch_commit(&format!("refs/heads/{}", entry.origin.base), &entry.base_commit).await?;
        let base_files = self.files_at(&entry.base_commit).await?;
        let files = self.files_at(&commit.id).await?;

        let suffix = status_suffix(&self.repository, &entry.origin.base);
        let sources = [&*base_files, &*files];
        let names = self.status_names(&sources, &suffix);
        for (path, status_name) in names {
            let no_run = match self.start_queued(&entry, sources, &path, &status_name).await {
                Ok(()) => continue,
                Err(Failure::Retry(problem)) => return Err(problem),
                Err(Failure::NoRun(no_run)) => no_run,
            };

            self.record_no_run(git_ref, commit.into(), &path, reason_of(&no_run)).await?;
            if let NoRun::Reported(outcome) = no_run {
                let check =
                    CommitCheck { file: path, status_name, commit: commit.id.clone(), outcome };
                self.record(PollUpdate::Status(check)).await?;
            }
        }
        Ok(())
    }

    /// Finds the pull request and the base that a queue's ref belongs to, or returns why it starts no run.
    fn queue_entry<'a>(
        &self,
        git_ref: &'a str,
        commit: &'a Commit,
    ) -> Result<QueueEntry<'a>, &'static str> {
        let pulls = &self.repository.pull_requests;
        if pulls.values().any(|pull| pull.seen.head == commit.id) {
            return Err("the commit is the head of a pull request, and has its status");
        }

        let queued =
            queued_pull_request(git_ref).and_then(|number| Some((number, pulls.get(&number)?)));
        let (number, pull) = queued.ok_or("the merge queue's ref names no open pull request")?;
        let base = pull.seen.base.clone();
        let base_commit = self.repository.heads.get(&format!("refs/heads/{base}")).cloned();
        Ok(QueueEntry {
            git_ref,
            commit,
            base_commit: base_commit.ok_or("the pull request's base branch does not exist")?,
            origin: PullRequestOrigin { number, base, is_merge_queue: true, ..Default::default() },
        })
    }

    /// Starts the run of one file, or returns why there is none.
    async fn start_queued(
        &mut self,
        entry: &QueueEntry<'_>,
        [base_files, files]: [&PipelineFiles; 2],
        path: &str,
        status_name: &str,
    ) -> Result<(), Failure> {
        let QueueEntry { git_ref, commit, .. } = *entry;
        let base = entry.origin.base.as_str();
        let versions = FileVersions {
            judged: file_in(files, path),
            base: file_in(base_files, path),
            merge_base: None,
        };

        // A queue cannot wait for a label, a comment or a commit without `[skip ci]`.
        let is_fork = false;
        let mut pull_trigger = base_trigger(versions.base, path, is_fork)?;
        pull_trigger.start = Start::Always;
        let facts =
            PullRequestFacts { base, fork: is_fork, draft: false, labels: &[], requested_by: None };
        let without_message = Commit { message: String::new(), ..commit.clone() };
        let commits = (entry.base_commit.as_str(), &without_message);
        let imported_files = imported_paths([base_files, files], path);
        self.apply_pull_trigger(&pull_trigger, facts, commits, path, &imported_files).await?;

        let file = versions.judged.valid(path).map_err(Failure::invalid)?;
        let changed_gates = versions.gate_changes(&file.parsed.pipeline).own;
        let unapproved =
            self.unapproved_gates(&file.parsed.pipeline, changed_gates, path, (base, &commit.id));
        if let Some(gate) = unapproved.await?.first() {
            return Err(Failure::invalid(format!(
                "{gate} differs from {base} and from every approved pull request; update the branch \
                 that changes it, and approve its run"
            )));
        }

        let trigger =
            self.pull_run_trigger(entry.origin.clone(), (git_ref, &commit.id), path, status_name);
        let branch = git_ref.strip_prefix("refs/heads/").unwrap_or(git_ref).to_owned();
        let params = &pull_trigger.params;
        let file = &versions.with_ignored_warnings_of_base(file);
        self.submit(RunRequest { trigger, commit, branch, file, params, trusted_commit: None })
            .await
    }

    /// Returns those of the `gates` of `queued` that no approved pull request into `base` has.
    async fn unapproved_gates(
        &self,
        queued: &Pipeline,
        mut gates: Vec<StageName>,
        path: &str,
        (base, queued_commit): (&str, &str),
    ) -> Result<Vec<StageName>, Problem> {
        for (number, pull) in &self.repository.pull_requests {
            let check = pull.checks.get(path).filter(|check| check.commit == pull.seen.head);
            let outcome = check.map(|check| &check.outcome);
            let is_approved =
                matches!(outcome, Some(CheckOutcome::Run { gate_approver: Some(_), .. }));
            if gates.is_empty() || !is_approved || pull.seen.base != base {
                continue;
            }

            // A new leader's mirror may lack the head.
            let head_ref = match self.repository.settings.forge {
                Some(ForgeKind::GitLab) => format!("refs/merge-requests/{number}/head"),
                _ => format!("refs/pull/{number}/head"),
            };
            if self.fetch_commit(&head_ref, &pull.seen.head).await?.is_some()
                && let Some(approved) = file_in(
                    &*self
                        .files_with(&pull.seen.head, Submodules::TrustedBy(queued_commit))
                        .await?,
                    path,
                )
                .pipeline()
            {
                let different = runyard_pipeline::changed_gates(queued, approved);
                gates.retain(|gate| different.contains(gate));
            }
        }
        Ok(gates)
    }
}
