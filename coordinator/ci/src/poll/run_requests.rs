//! Finds the `/runyard run` comments that start or approve the run of a pull request's head, and
//! answers them.

use std::collections::BTreeSet;

use runyard_forge::{Comment, Forge, PullRequest};
use runyard_leader::triggers::{is_command, requests_run};
use runyard_replication::ProposalError;
use runyard_state::entity::{self, PullRequestSeen, RepositoryRef, RunHold};
use runyard_state::{ApproveRun, Command, PollUpdate};
use runyard_support::truncate_with_ellipsis;

use super::pass::{Poll, PollCache, TEXT_BYTES_MAX, short_id};
use super::pull_requests::PullCache;
use crate::outbox::reply;
use crate::repositories::problem::Problem;

/// Maximum number of requests that are examined per pull request and poll. Anyone can comment, and
/// each lookup of an author's access counts against the forge's rate limit.
const LOOKUPS_MAX: usize = 10;
/// Number of answers on a pull request beyond which users without write access get none.
const REPLIES_MAX: usize = 20;
/// Number of unchanged pull requests whose comments one poll reads.
const COMMENT_TURNS_MAX: usize = 20;
/// Number of cached comments by authors without write access above which the cache is emptied.
const REFUSED_MAX: usize = 10_000;
/// The cursor of a pull request that was recorded without reading its comments.
pub(super) const COMMENTS_UNREAD: u64 = u64::MAX;

/// The comments of one pull request, read at most once per poll.
pub(super) struct RunComments<'a> {
    forge: &'a Forge,
    pull: &'a PullRequest,
    /// The ID of the newest comment that cannot be meant for the head.
    cursor: u64,
    /// See [`PullRequestSeen::last_answered`].
    last_answered: Option<u64>,
    /// Whether this poll is the first to see the pull request.
    is_new: bool,
    /// The comments that are `/runyard run` commands or their answers, once they have been read.
    comments: Option<Vec<Comment>>,
    /// The newest valid request, once it has been searched for.
    request: Option<Option<Comment>>,
    /// The requests that this poll answers, each with the reason if it is refused.
    unanswered: Vec<(Comment, Option<String>)>,
    /// The pipeline files whose runs a request has approved in this poll.
    approved_files: BTreeSet<String>,
}

impl PullCache {
    /// Returns the pull requests whose comments this poll reads. Each gets its turn.
    pub(super) fn take_comment_turns(&mut self, open: &[PullRequest]) -> BTreeSet<u64> {
        let mut numbers: Vec<u64> = open.iter().map(|pull| pull.number).collect();
        numbers.sort_by_key(|number| (*number <= self.last_comment_turn, *number));
        numbers.truncate(COMMENT_TURNS_MAX);
        self.last_comment_turn = numbers.last().copied().unwrap_or(0);
        numbers.into_iter().collect()
    }
}

impl<'a> RunComments<'a> {
    pub(super) fn new(forge: &'a Forge, pull: &'a PullRequest, seen: &PullRequestSeen) -> Self {
        // A fork's new head may have been pushed just after a reviewer commented on the previous commit.
        let is_new_fork_head = pull.fork_owner.is_some() && seen.head != pull.head_commit;
        Self {
            forge,
            pull,
            cursor: if is_new_fork_head { COMMENTS_UNREAD } else { seen.last_comment },
            last_answered: seen.last_answered,
            is_new: seen.head.is_empty(),
            comments: None,
            request: None,
            unanswered: Vec::new(),
            approved_files: BTreeSet::new(),
        }
    }

    /// Returns a record that has only the positions in the comments.
    pub(super) fn cursors(&self) -> PullRequestSeen {
        let (last_comment, last_answered) = (self.cursor, self.last_answered);
        PullRequestSeen { last_comment, last_answered, ..Default::default() }
    }

    /// Keeps the request from also starting the run of a later commit.
    pub(super) fn mark_used(&mut self) {
        if let Some(Some(comment)) = &self.request {
            self.cursor = self.cursor.max(comment.id);
        }
    }

    /// Returns the ID of the newest valid request that [`Self::read_new_requests`] has found.
    pub(super) fn new_request(&self) -> Option<u64> {
        let newest = self.unanswered.iter().rfind(|(_, refusal)| refusal.is_none());
        newest.map(|(comment, _)| comment.id)
    }

    /// Returns the new request, unless it has just approved the run of the file `path`. That run may have
    /// ended since, and must not be repeated.
    pub(super) fn new_request_for(&self, path: &str) -> Option<u64> {
        self.new_request().filter(|_| !self.approved_files.contains(path))
    }

    /// Returns the user with write access who asked for a run of the head, if any.
    pub(super) async fn requested_by(
        &mut self,
        cache: &mut PollCache,
    ) -> Result<Option<String>, Problem> {
        if self.request.is_none() {
            self.request = Some(self.find(&mut cache.pulls).await?);
        }
        Ok(self.request.iter().flatten().map(|comment| comment.author.clone()).next())
    }

    /// Finds the requests that have no answer yet, and decides which of them are valid.
    pub(super) async fn read_new_requests(
        &mut self,
        repository: &RepositoryRef,
        cache: &mut PollCache,
    ) -> Result<(), Problem> {
        self.last_answered = self.last_answered.or(self.is_new.then_some(0));
        let (replies, requests): (Vec<_>, Vec<_>) =
            self.list().await?.into_iter().partition(|comment| !is_command(&comment.body));

        // A reopened pull request has lost its cursors, but not its answers. Requests from before the
        // connection or the upgrade must not start runs now.
        let needs_no_answer = |request: &&Comment| {
            let marker = reply::marker(repository, request.id);
            !self.is_new || replies.iter().any(|reply| reply.body.starts_with(&marker))
        };
        let last_answered = self.last_answered.filter(|_| !self.is_new).unwrap_or_else(|| {
            requests.iter().filter(needs_no_answer).map(|request| request.id).max().unwrap_or(0)
        });
        self.last_answered = Some(last_answered);
        let requests = requests.into_iter().filter(|request| request.id > last_answered);

        let mut lookup_result = Ok(());
        for request in requests.take(LOOKUPS_MAX).collect::<Vec<_>>() {
            self.last_answered = self.last_answered.max(Some(request.id));
            let refusal = match self.can_write(&request, &mut cache.pulls).await {
                Ok(true) => self.reason_to_refuse(&request),
                Ok(false) if replies.len() >= REPLIES_MAX => continue,
                Ok(false) => Some("only users with write access can start a run".to_owned()),
                Err(problem) => {
                    let reason = format!("your access could not be checked; {}", problem.remedy);
                    lookup_result = Err(problem);
                    Some(reason)
                }
            };
            if refusal.is_none() {
                self.request = Some(Some(request.clone()));
            }
            self.unanswered.push((request, refusal));
        }
        lookup_result
    }

    /// Returns the answers to the new requests. A valid one gets the sentences of `outcome`.
    pub(super) fn replies(&self, outcome: &[String]) -> Vec<PollUpdate> {
        let commit = short_id(&self.pull.head_commit);
        let reply_to = |(request, refusal): &(Comment, Option<String>)| {
            let heading = format!("In reply to {}, for commit {commit}:", request.author);
            let refusal = refusal.as_ref().map(|reason| vec![format!("No run: {reason}.")]);
            let lines = std::iter::once(&heading).chain(refusal.as_deref().unwrap_or(outcome));
            let lines = lines.map(|line| truncate_with_ellipsis(line, 2 * TEXT_BYTES_MAX));
            let text = lines.collect::<Vec<_>>().join("\n");
            PollUpdate::Reply { pull_request: self.pull.number, comment: request.id, text }
        };
        self.unanswered.iter().map(reply_to).collect()
    }

    /// Returns why a command by a user with write access does not ask for the head, if it does not.
    fn reason_to_refuse(&self, request: &Comment) -> Option<String> {
        let head = &self.pull.head_commit;
        if requests_run(&request.body, head, request.id > self.cursor) {
            return None;
        }

        let is_newer = true;
        let cause = if requests_run(&request.body, head, is_newer) {
            "the comment may be older than this commit"
        } else {
            "the only command is `run`, and it takes only the ID of the current head, with 12 or \
             more digits"
        };
        Some(format!("{cause}; after a review, comment `/runyard run {head}`"))
    }

    async fn find(&mut self, cache: &mut PullCache) -> Result<Option<Comment>, Problem> {
        let requests = self.list().await?.into_iter().rev().filter(|comment| {
            let is_newer_than_head = comment.id > self.cursor;
            !cache.refused_comments.contains(&comment.id)
                && requests_run(&comment.body, &self.pull.head_commit, is_newer_than_head)
        });
        for comment in requests.take(LOOKUPS_MAX).collect::<Vec<_>>() {
            if self.can_write(&comment, cache).await? {
                return Ok(Some(comment));
            }
        }
        Ok(None)
    }

    async fn list(&mut self) -> Result<Vec<Comment>, Problem> {
        if let Some(comments) = &self.comments {
            return Ok(comments.clone());
        }

        let mut comments = self.forge.comments(self.pull.number).await?;
        // Treat the existing comments as older than the head.
        if self.cursor == COMMENTS_UNREAD {
            self.cursor = comments.iter().map(|comment| comment.id).max().unwrap_or(0);
        }
        comments.retain(|it| is_command(&it.body) || it.body.starts_with(reply::MARKER_PREFIX));
        Ok(self.comments.insert(comments).clone())
    }

    async fn can_write(&self, comment: &Comment, cache: &mut PullCache) -> Result<bool, Problem> {
        let can_write = self.forge.author_can_write(comment).await?;
        if cache.refused_comments.len() > REFUSED_MAX {
            cache.refused_comments.clear();
        }
        cache.refused_comments.extend((!can_write).then_some(comment.id));
        Ok(can_write)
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
        let checks = recorded.checks.iter().filter(|(_, check)| check.commit == recorded.seen.head);
        for (path, run) in checks.filter_map(|(path, check)| Some((path, check.run()?))) {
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
            comments.approved_files.insert(path.clone());
        }
        Ok(())
    }
}
