//! Finds the `/runyard run` comments that start or approve the run of a pull request's head.

use runyard_forge::{Comment, Forge, PullRequest};
use runyard_leader::triggers::requests_run;
use runyard_replication::ProposalError;
use runyard_state::entity::{self, PullRequestSeen, RunHold};
use runyard_state::{ApproveRun, Command};

use super::pass::{Poll, PollCache};
use crate::repositories::problem::Problem;

/// Maximum number of authors whose access is looked up per pull request and poll. Anyone can
/// comment, and each lookup counts against the forge's rate limit.
const LOOKUPS_MAX: usize = 10;
/// Number of cached comments by authors without write access above which the cache is emptied.
const REFUSED_MAX: usize = 10_000;
/// The cursor of a pull request that was recorded without reading its comments.
pub(super) const COMMENTS_UNREAD: u64 = u64::MAX;

/// The comments of one pull request, read at most once per poll.
pub(super) struct RunComments<'a> {
    forge: &'a Forge,
    pull: &'a PullRequest,
    /// Whether this poll is the first to see the head.
    is_new_head: bool,
    /// The ID of the newest comment that cannot be meant for the head.
    cursor: u64,
    /// The newest valid request, once the comments have been read.
    request: Option<Option<Comment>>,
}

impl<'a> RunComments<'a> {
    pub(super) fn new(forge: &'a Forge, pull: &'a PullRequest, seen: &PullRequestSeen) -> Self {
        let is_new_head = seen.head != pull.head_commit;
        Self { forge, pull, is_new_head, cursor: seen.last_comment, request: None }
    }

    /// Returns the value for [`PullRequestSeen::last_comment`].
    pub(super) fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Keeps the request from also starting the run of a later commit.
    pub(super) fn mark_used(&mut self) {
        if let Some(Some(comment)) = &self.request {
            self.cursor = self.cursor.max(comment.id);
        }
    }

    /// Returns the user with write access who asked for a run of the head, if any.
    pub(super) async fn requested_by(
        &mut self,
        cache: &mut PollCache,
    ) -> Result<Option<String>, Problem> {
        if self.request.is_none() {
            self.request = Some(self.find(cache).await?);
        }
        Ok(self.request.iter().flatten().map(|comment| comment.author.clone()).next())
    }

    async fn find(&mut self, cache: &mut PollCache) -> Result<Option<Comment>, Problem> {
        let comments = self.forge.comments(self.pull.number).await?;
        // Treat the existing comments as older than the head if none were read before, or for a fork's
        // new head: it may have been pushed just after a reviewer commented on the previous commit.
        if self.is_new_head && self.pull.fork_owner.is_some() || self.cursor == COMMENTS_UNREAD {
            self.cursor = comments.iter().map(|comment| comment.id).max().unwrap_or(0);
        }

        if cache.refused_comments.len() > REFUSED_MAX {
            cache.refused_comments.clear();
        }

        let requests = comments.into_iter().rev().filter(|comment| {
            let is_newer_than_head = comment.id > self.cursor;
            !cache.refused_comments.contains(&comment.id)
                && requests_run(&comment.body, &self.pull.head_commit, is_newer_than_head)
        });
        for comment in requests.take(LOOKUPS_MAX).collect::<Vec<_>>() {
            if self.forge.author_can_write(&comment).await? {
                return Ok(Some(comment));
            }
            cache.refused_comments.insert(comment.id);
        }
        Ok(None)
    }
}

impl Poll<'_> {
    /// Approves the runs of a fork's head if a comment asks for them.
    pub(super) async fn approve_by_comment(
        &mut self,
        comments: &mut RunComments<'_>,
        recorded: &entity::PullRequest,
    ) -> Result<(), Problem> {
        let project = self.repository.project.clone();
        let checks = recorded.checks.values().filter(|check| check.commit == recorded.seen.head);
        for run in checks.filter_map(|check| check.run()) {
            let view = self.ctx.replicated.local_view();
            let hold = view.state.run(&project, run).and_then(|run| view.state.start_hold(run));
            if hold != Some(RunHold::Approval) {
                continue;
            }

            let Some(user) = comments.requested_by(self.cache).await? else { return Ok(()) };
            let principal = format!("{user} (by comment)");
            let command = ApproveRun { project: project.clone(), run: run.clone(), principal };
            match self.ctx.replicated.propose(Command::ApproveRun(command)).await {
                // A refusal means that the run has just been approved or cancelled.
                Ok(_) | Err(ProposalError::Refused(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}
