//! Recognizes the temporary refs on which a forge's merge queue tests pull requests.

/// Returns the number of the pull request that the full ref `git_ref` would merge, if it is GitHub's
/// `refs/heads/gh-readonly-queue/BASE/pr-NUMBER-COMMIT` or GitLab's `refs/merge-requests/NUMBER/train`.
pub fn queued_pull_request(git_ref: &str) -> Option<u64> {
    let number = match git_ref.strip_prefix("refs/heads/gh-readonly-queue/") {
        Some(entry) => entry.rsplit_once("/pr-")?.1.split('-').next()?,
        None => git_ref.strip_prefix("refs/merge-requests/")?.strip_suffix("/train")?,
    };
    number.parse().ok()
}

/// Returns whether the full ref `git_ref` belongs to a merge queue. Such a ref never releases.
pub fn is_merge_queue_ref(git_ref: &str) -> bool {
    git_ref.starts_with("refs/heads/gh-readonly-queue/") || queued_pull_request(git_ref).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::triggers::is_release_ref;

    #[test]
    fn queue_refs_name_their_pull_request_and_never_release() {
        for (git_ref, number) in [
            ("refs/heads/gh-readonly-queue/main/pr-12-0a1b2c", Some(12)),
            ("refs/heads/gh-readonly-queue/fix/pr-1/pr-7-0a1b2c", Some(7)),
            ("refs/heads/gh-readonly-queue/main/other", None),
            ("refs/merge-requests/3/train", Some(3)),
        ] {
            assert_eq!(queued_pull_request(git_ref), number, "{git_ref}");
            assert!(is_merge_queue_ref(git_ref), "{git_ref}");
            assert!(!is_release_ref(&["refs/**".to_owned()], Some("main"), git_ref), "{git_ref}");
        }
        assert!(!is_merge_queue_ref("refs/merge-requests/3/head"));
        assert!(!is_merge_queue_ref("refs/heads/main/pr-12-0a1b2c"));
    }
}
