//! Reads the branch and tag that a CI job builds. Runners check out a detached HEAD, and often no
//! tags.

use serde_json::Value;

/// What the variables of GitHub Actions or GitLab CI say about the checkout.
#[derive(Debug, Default)]
pub(super) struct CiJob {
    /// Empty for a tag and outside CI.
    branch: String,
    pub(super) tag: String,
    /// The owner of the fork that a pull request comes from.
    fork: Option<String>,
    /// The pull request's own commit, if known.
    head_commit: Option<String>,
}

impl CiJob {
    /// Reads the job with `variable`, which looks up an environment variable.
    pub(super) fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let get = |name: &str| variable(name).filter(|value| !value.is_empty());
        if let Some(branch) = get("GITHUB_HEAD_REF") {
            let event = get("GITHUB_EVENT_PATH").and_then(|path| fs_err::read(path).ok());
            let event: Value =
                event.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
            let text = |pointer: &str| Some(event.pointer(pointer)?.as_str()?.to_owned());
            let fork = match text("/pull_request/head/repo/full_name") {
                Some(source) => fork_owner(&source, text("/pull_request/base/repo/full_name")),
                // A branch of unknown origin must not pass for the repository's own.
                None => Some("unknown".to_owned()),
            };
            let head_commit = text("/pull_request/head/sha");
            return Self { branch, fork, head_commit, ..Self::default() };
        }

        let name = get("GITHUB_REF_NAME").or_else(|| get("CI_COMMIT_REF_NAME")).unwrap_or_default();
        if get("GITHUB_REF_TYPE").as_deref() == Some("tag") {
            return Self { tag: name, ..Self::default() };
        }
        if let Some(tag) = get("CI_COMMIT_TAG") {
            return Self { tag, ..Self::default() };
        }

        let fork = get("CI_MERGE_REQUEST_SOURCE_PROJECT_PATH")
            .and_then(|source| fork_owner(&source, get("CI_MERGE_REQUEST_PROJECT_PATH")));
        Self { branch: name, fork, ..Self::default() }
    }

    /// Returns `git.branch` for a checkout of `commit` that is on the branch `local`, if any. A
    /// fork's branch is `OWNER:BRANCH`, as in runs of connected repositories.
    pub(super) fn branch(&self, local: Option<String>, commit: &str) -> String {
        let is_head = self.head_commit.as_ref().is_none_or(|head| head == commit);
        match (local, &self.fork) {
            (Some(local), _) if local != self.branch || !is_head => local,
            (_, Some(owner)) => format!("{owner}:{}", self.branch),
            (_, None) => self.branch.clone(),
        }
    }
}

/// Returns the owner of the repository `source`, unless it is `target`.
fn fork_owner(source: &str, target: Option<String>) -> Option<String> {
    let owner = source.rsplit_once('/').map_or(source, |(owner, _)| owner);
    (target.as_deref() != Some(source)).then(|| owner.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(variables: &[(&str, &str)]) -> CiJob {
        CiJob::read(|name| {
            variables
                .iter()
                .find(|variable| variable.0 == name)
                .map(|variable| variable.1.to_owned())
        })
    }

    #[test]
    fn main_of_a_fork_is_not_main() {
        let event = tempfile::NamedTempFile::new().expect("a file");
        let github = |source: &str| {
            let head = serde_json::json!({ "sha": "abc", "repo": { "full_name": source } });
            let base = serde_json::json!({ "repo": { "full_name": "us/ml" } });
            let json = serde_json::json!({ "pull_request": { "head": head, "base": base } });
            fs_err::write(event.path(), json.to_string()).expect("writes");
            let path = event.path().to_string_lossy();
            job(&[("GITHUB_HEAD_REF", "main"), ("GITHUB_EVENT_PATH", &path)])
        };
        assert_eq!(github("us/ml").branch(None, "merge"), "main");
        let fork = github("eve/ml");
        assert_eq!(fork.branch(None, "merge"), "eve:main");
        assert_eq!(fork.branch(Some("main".into()), "abc"), "eve:main");
        assert_eq!(fork.branch(Some("main".into()), "base"), "main");
        assert_eq!(job(&[("GITHUB_HEAD_REF", "main")]).branch(None, ""), "unknown:main");

        for (source, branch) in [("us/ml", "main"), ("eve/x/ml", "eve/x:main")] {
            let gitlab = job(&[
                ("CI_COMMIT_REF_NAME", "main"),
                ("CI_MERGE_REQUEST_PROJECT_PATH", "us/ml"),
                ("CI_MERGE_REQUEST_SOURCE_PROJECT_PATH", source),
            ]);
            assert_eq!(gitlab.branch(None, ""), branch);
        }
    }

    #[test]
    fn tag_job_has_no_branch() {
        for variables in [
            [("GITHUB_REF_TYPE", "tag"), ("GITHUB_REF_NAME", "main")],
            [("CI_COMMIT_TAG", "main"), ("CI_COMMIT_REF_NAME", "main")],
        ] {
            let job = job(&variables);
            assert_eq!((job.branch(None, "").as_str(), job.tag.as_str()), ("", "main"));
        }
    }
}
