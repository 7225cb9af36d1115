//! Finds the commit that a user's text names in a repository.

use runyard_git::{Commit, GitError, RemoteRefs};
use runyard_leader::merge_queue::is_merge_queue_ref;
use runyard_support::truncate_with_ellipsis;

use super::pass::{Failure, Poll};

/// Minimum length of an abbreviated commit ID.
const COMMIT_DIGITS_MIN: usize = 7;
/// Length of a whole SHA-1 commit ID.
const COMMIT_DIGITS: usize = 40;

/// What a user's text names.
#[derive(Debug, PartialEq, Eq)]
enum Named {
    Ref {
        git_ref: String,
        head: String,
    },
    /// A commit ID or its start, in lowercase.
    Commit(String),
}

/// Returns the branches and tags with their heads. A merge queue's refs are left out, because they
/// may hold a fork's code.
fn branches_and_tags(remote: &RemoteRefs) -> impl Iterator<Item = (&String, &String)> {
    remote.refs.iter().filter(|(git_ref, _)| {
        (git_ref.starts_with("refs/heads/") || git_ref.starts_with("refs/tags/"))
            && !is_merge_queue_ref(git_ref)
    })
}

/// Looks `text` up among the server's refs. Only their names, or hexadecimal digits, ever reach git.
fn look_up(remote: &RemoteRefs, text: &str) -> Result<Named, String> {
    let is_commit =
        text.len() >= COMMIT_DIGITS_MIN && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let full_names = match (text, &remote.default_branch) {
        ("", None) => return Err("the repository has no default branch; name a ref".to_owned()),
        ("", Some(branch)) => vec![format!("refs/heads/{branch}")],
        // A branch must not be able to stand in for a commit by taking its ID as a name.
        _ if is_commit && text.len() >= COMMIT_DIGITS => Vec::new(),
        _ if text.starts_with("refs/") => vec![text.to_owned()],
        _ => vec![format!("refs/heads/{text}"), format!("refs/tags/{text}")],
    };

    let shown = truncate_with_ellipsis(text, 100).escape_debug().to_string();
    let mut found = branches_and_tags(remote).filter(|(git_ref, _)| full_names.contains(git_ref));
    match (found.next(), found.next()) {
        (Some((git_ref, head)), None) => {
            Ok(Named::Ref { git_ref: git_ref.clone(), head: head.clone() })
        }
        (Some(_), Some(_)) => Err(format!(
            "`{shown}` is both a branch and a tag; write `refs/heads/{shown}` or `refs/tags/{shown}`"
        )),
        (None, _) if is_commit => Ok(Named::Commit(text.to_ascii_lowercase())),
        (None, _) => Err(format!(
            "`{shown}` is not a branch, a tag or a commit of the repository; push it first, or for a \
             pull request repeat its run with `runyard run --repeat RUN`"
        )),
    }
}

impl Poll<'_> {
    /// Fetches the commit that `text` names. Also returns its full ref, unless it is named by its ID.
    pub(super) async fn resolve_ref(
        &self,
        text: &str,
    ) -> Result<(Option<String>, Commit), Failure> {
        let remote = self.mirror.list_refs().await?;
        match look_up(&remote, text).map_err(Failure::invalid)? {
            Named::Ref { git_ref, head } => match self.fetch_commit(&git_ref, &head).await? {
                Some(commit) => Ok((Some(git_ref), commit)),
                None => Err(Failure::invalid(format!(
                    "{git_ref} has just moved, or does not point to a commit; try again"
                ))),
            },
            Named::Commit(digits) => match self.find_pushed_commit(&remote, &digits).await? {
                Some(commit) => Ok((None, commit)),
                None => Err(Failure::invalid(format!(
                    "no branch or tag has exactly one commit {}; push it or give more digits, or for \
                     a fork repeat its run with `runyard run --repeat RUN`",
                    truncate_with_ellipsis(&digits, 100)
                ))),
            },
        }
    }

    /// Returns the commit if a branch or tag contains it. The mirror also has the commits of forks.
    async fn find_pushed_commit(
        &self,
        remote: &RemoteRefs,
        digits: &str,
    ) -> Result<Option<Commit>, GitError> {
        let all_refs: Vec<(String, String)> = branches_and_tags(remote)
            .map(|(git_ref, head)| (git_ref.clone(), head.clone()))
            .collect();
        let heads: Vec<&str> = all_refs.iter().map(|(_, head)| head.as_str()).collect();

        let id = match self.mirror.find_contained_commit(digits, &heads).await? {
            Some(id) => Some(id),
            None => {
                self.fetch(&all_refs).await?;
                self.mirror.find_contained_commit(digits, &heads).await?
            }
        };
        match id {
            Some(id) => self.mirror.commit(&id).await,
            None => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_names_one_branch_tag_or_commit_and_never_a_pull_request() {
        let id = "ab".repeat(20);
        let refs = [
            "refs/heads/main",
            "refs/heads/both",
            "refs/tags/both",
            "refs/tags/v1",
            "refs/heads/gh-readonly-queue/main/pr-1-0a",
            "refs/merge-requests/1/train",
            &format!("refs/heads/{id}"),
        ];
        let refs = refs.iter().map(|name| ((*name).to_owned(), "head".to_owned())).collect();
        let remote = RemoteRefs { default_branch: Some("main".to_owned()), refs };

        for (text, git_ref) in [
            ("", "refs/heads/main"),
            ("main", "refs/heads/main"),
            ("v1", "refs/tags/v1"),
            ("refs/tags/both", "refs/tags/both"),
        ] {
            let expected = Named::Ref { git_ref: git_ref.to_owned(), head: "head".to_owned() };
            assert_eq!(look_up(&remote, text), Ok(expected));
        }
        assert_eq!(look_up(&remote, "ABCDEF1"), Ok(Named::Commit("abcdef1".to_owned())));
        assert_eq!(look_up(&remote, &id), Ok(Named::Commit(id.clone())));

        assert!(look_up(&remote, "both").is_err_and(|error| error.contains("refs/tags/both")));
        for text in [
            "--all",
            "main~1",
            "abc",
            "refs/pull/1/head",
            "refs/merge-requests/1/train",
            "gh-readonly-queue/main/pr-1-0a",
        ] {
            assert!(
                look_up(&remote, text).is_err_and(|error| error.contains("is not a")),
                "{text}"
            );
        }
    }
}
