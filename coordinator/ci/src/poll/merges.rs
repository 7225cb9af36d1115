//! Finds the pushes that merge a pull request whose verdict a person has accepted.

use std::collections::BTreeSet;

use runyard_git::{GitError, MergeOutcome};
use runyard_state::PollUpdate;

use super::pass::Poll;
use crate::repositories::problem::Problem;

impl Poll<'_> {
    /// Records the accepted pull requests whose changes the branch `git_ref` gains with `commit`.
    pub(super) async fn record_merges(
        &mut self,
        git_ref: &str,
        commit: &str,
    ) -> Result<(), Problem> {
        let repository = self.repository.clone();
        let Some(previous) = repository.heads.get(git_ref) else { return Ok(()) };
        let pulls = repository.precedents.pulls.iter();
        let pulls = pulls.filter(|pull| pull.base_ref == git_ref && pull.merged_in.is_none());
        let heads =
            BTreeSet::from_iter(pulls.map(|pull| (pull.number, &pull.head_ref, &pull.head)));

        for (number, head_ref, head) in heads {
            match self.is_merged_between([previous, commit], head_ref, head).await {
                Ok(false) => {}
                Ok(true) => {
                    let (head, commit) = (head.clone(), commit.to_owned());
                    self.record(PollUpdate::Merged { number, head, commit }).await?;
                }
                // A pull request must not hold up its base branch. At worst, the gate asks again.
                Err(error) => {
                    tracing::warn!(number, %error, "failed to check whether a pull request is merged");
                }
            }
        }
        Ok(())
    }

    async fn is_merged_between(
        &self,
        [old, new]: [&str; 2],
        head_ref: &str,
        head: &str,
    ) -> Result<bool, GitError> {
        // A new leader's mirror may lack the head.
        Ok(self.fetch_commit(head_ref, head).await?.is_some()
            && self.has_changes_of(new, head).await?
            && !self.has_changes_of(old, head).await?)
    }

    /// Returns whether merging `head` into `commit` would change nothing. Unlike ancestry, that also
    /// holds after a squash or a rebase.
    async fn has_changes_of(&self, commit: &str, head: &str) -> Result<bool, GitError> {
        Ok(match self.mirror.merge(commit, head).await? {
            MergeOutcome::Merged(merge) => {
                self.mirror.changed_paths(commit, &merge).await?.is_empty()
            }
            MergeOutcome::Conflict(_) | MergeOutcome::Unrelated => false,
        })
    }
}
