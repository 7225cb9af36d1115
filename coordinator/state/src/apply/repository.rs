//! Adds, changes and removes repositories, and records what their polls found.
//!
//! A repository *knows* its refs or pull requests once those that already existed are recorded. A
//! *decision* records why a commit did or did not start a run.

use std::sync::Arc;

use runyard_types::TimestampMs;

use crate::command::{ChangeRepository, PollUpdate, RecordPoll, RepositoryChange};
use crate::entity::{
    CommitCheck, OutboxKey, PullRequestSeen, Repository, RepositoryRef, RepositorySettings,
    TriggerDecision,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Maximum number of repositories per project.
const REPOSITORIES_MAX: usize = 500;
/// Number of decisions that a repository keeps.
const DECISIONS_MAX: usize = 200;

impl State {
    pub(crate) fn change_repository(
        &mut self,
        ctx: &mut ApplyContext,
        command: ChangeRepository,
    ) -> Result<CommandReply, CommandError> {
        let ChangeRepository { repository: key, change, principal } = command;
        let change = match change {
            RepositoryChange::Add(settings) => {
                self.add_repository(&key, settings, &principal)?;
                "added"
            }
            RepositoryChange::Update(settings) => {
                let repository = self.repository_mut(&key)?;
                if repository.settings.forge != settings.forge {
                    repository.pull_requests = Default::default();
                    repository.knows_pull_requests = false;
                }
                repository.settings = settings;
                "changed"
            }
            RepositoryChange::Pause => {
                self.repository_mut(&key)?.paused = true;
                "paused"
            }
            RepositoryChange::Resume => {
                self.repository_mut(&key)?.paused = false;
                "resumed"
            }
            RepositoryChange::Remove => {
                // Only checks that the repository exists.
                self.repository_mut(&key)?;
                let every_file = |_: &String| true;
                self.remove_repository_triggers(ctx, &key, every_file);
                self.ci.repositories.remove_mut(&key);
                "removed"
            }
        };

        if !self.has_forge(&key) {
            let undeliverable =
                self.ci.outbox.keys().filter(|item| item.repository() == Some(&key));
            for item in undeliverable.cloned().collect::<Vec<OutboxKey>>() {
                self.ci.outbox.remove_mut(&item);
            }
        }

        let (project, name) = key;
        let event = EventKind::RepositoryChanged {
            name: name.to_string(),
            change: change.to_owned(),
            principal,
        };
        self.emit(ctx, Some(&project), event);
        Ok(CommandReply::Done)
    }

    fn add_repository(
        &mut self,
        key: &RepositoryRef,
        settings: RepositorySettings,
        principal: &str,
    ) -> Result<(), CommandError> {
        let (project, name) = key.clone();
        if self.ci.repositories.contains_key(key) {
            return Err(CommandError::conflict(format!(
                "repository `{name}` already exists; change it with `runyard repos set {name}`, or \
                 choose another name with `--name`"
            )));
        }
        let count = self.ci.repositories.keys().filter(|(owner, _)| *owner == project).count();
        if count >= REPOSITORIES_MAX {
            return Err(CommandError::Exhausted {
                what: format!(
                    "project {project} has reached its limit of {REPOSITORIES_MAX} repositories; \
                     remove one with `runyard repos rm NAME`"
                ),
            });
        }

        let repository = Repository {
            project,
            name,
            settings,
            paused: false,
            added_by: principal.to_owned(),
            added_at: self.clock.wall,
            knows_refs: false,
            knows_pull_requests: false,
            default_branch: None,
            heads: Default::default(),
            pull_requests: Default::default(),
            schedules: Default::default(),
            newest_release_runs: Default::default(),
            decisions: Default::default(),
            // The run that each recent event started, so that no event starts two.
            started: Default::default(),
            started_order: Default::default(),
            last_push_runs: Default::default(),
            blocked: Default::default(),
            webhooks: Default::default(),
            precedents: Default::default(),
            release_scopes: Default::default(),
        };
        self.ci.repositories.insert_mut(key.clone(), Arc::new(repository));
        Ok(())
    }

    pub(crate) fn record_poll(
        &mut self,
        ctx: &mut ApplyContext,
        command: RecordPoll,
    ) -> Result<CommandReply, CommandError> {
        let RecordPoll { repository: key, updates } = command;
        let now = self.clock.wall;
        for update in updates {
            // Only the first iteration can fail, so a refusal changes nothing.
            let repository = self.repository_mut(&key)?;
            match update {
                PollUpdate::DefaultBranch(branch) => repository.default_branch = branch,
                PollUpdate::Head { git_ref, commit: Some(commit) } => {
                    repository.forget_unmerged_pulls(&git_ref);
                    repository.heads.insert_mut(git_ref, commit);
                }
                PollUpdate::Head { git_ref, commit: None } => {
                    repository.heads.remove_mut(&git_ref);
                    repository.last_push_runs.remove_mut(&git_ref);
                    repository.precedents.branches.remove_mut(&git_ref);
                }
                PollUpdate::PullRequest { number, seen, checks } => {
                    self.record_pull_request(&key, number, seen, checks);
                }
                PollUpdate::Reply { pull_request, comment, text } => {
                    self.queue_reply(&key, pull_request, comment, text);
                }
                PollUpdate::PullRequestGone(number) => {
                    repository.pull_requests.remove_mut(&number);
                }
                PollUpdate::Merged { number, head, commit } => {
                    repository.record_merge(number, &head, &commit)
                }
                PollUpdate::Status(check) => self.queue_commit_status(&key, check),
                PollUpdate::Schedules(schedules) => repository.schedules = schedules,
                PollUpdate::Decision(decision) => repository.record_decision(now, decision),
                // Reserves the secrets that a `notify:` block uses.
                PollUpdate::NotifySecrets(secrets) => {
                    let (project, _) = &key;
                    for secret in secrets {
                        self.ci.notify_secrets.insert_mut((project.clone(), secret));
                    }
                }
                PollUpdate::Webhooks(webhooks) => repository.webhooks = webhooks,
                PollUpdate::ReleaseScopes(scopes) => repository.release_scopes = scopes,
                PollUpdate::Blocked(source, blocked) => {
                    self.block_trigger(ctx, &key, source, blocked);
                }
                PollUpdate::Unblocked(source) => drop(repository.blocked.remove(&source)),
                PollUpdate::KnowsRefs => repository.knows_refs = true,
                PollUpdate::KnowsPullRequests => repository.knows_pull_requests = true,
            }
        }
        Ok(CommandReply::Done)
    }

    fn record_pull_request(
        &mut self,
        key: &RepositoryRef,
        number: u64,
        seen: PullRequestSeen,
        checks: Vec<CommitCheck>,
    ) {
        let Ok(repository) = self.repository_mut(key) else { return };
        let mut pull = repository.pull_requests.get(&number).cloned().unwrap_or_default();
        let previous_checks = pull.checks.clone();
        pull.checks.retain(|_, check| check.commit == seen.head);
        pull.checks.extend(checks.iter().map(|check| (check.file.clone(), check.clone())));
        pull.seen = seen;
        let has_changed = pull.checks != previous_checks;
        repository.pull_requests.insert_mut(number, pull);

        for check in
            checks.into_iter().filter(|check| previous_checks.get(&check.file) != Some(check))
        {
            self.queue_commit_status(key, check);
        }
        if has_changed {
            self.queue_comment(key, number);
        }
    }

    pub(super) fn repository_mut(
        &mut self,
        key @ (_, name): &RepositoryRef,
    ) -> Result<&mut Repository, CommandError> {
        let repository = self.ci.repositories.get_mut(key).map(Arc::make_mut);
        repository.ok_or_else(|| CommandError::not_found("repository", name))
    }
}

impl Repository {
    pub(super) fn record_decision(&mut self, at: TimestampMs, decision: TriggerDecision) {
        // Drop an identical decision, because a poll that fails halfway is repeated.
        self.decisions.retain(|old| *old != TriggerDecision { at: old.at, ..decision.clone() });
        self.decisions.push_back(TriggerDecision { at, ..decision });

        if self.decisions.len() > DECISIONS_MAX {
            // A push of many ignored branches must not displace the commits that started runs.
            let run_count = self.decisions.iter().filter(|recorded| recorded.run.is_some()).count();
            let drops_run = run_count > DECISIONS_MAX / 2;
            let oldest =
                self.decisions.iter().position(|recorded| drops_run || recorded.run.is_none());
            self.decisions.remove(oldest.unwrap_or(0));
        }
    }
}
