//! Collects Git metadata for a directory.

mod ci_job;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use runyard_proto::v1;
use tokio::process::Command;

use ci_job::CiJob;

/// Timeout for each Git command. Allows for a huge working tree on a slow disk.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a directory has no Git metadata.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NoGitState {
    /// It is outside a repository, or the repository has no commit yet.
    NoCommit,
    /// Git failed with this message, as it does in a repository of another owner.
    Refused(String),
}

/// Returns the commit, branch, tag, remote and dirty flag of the repository that contains `folder`.
pub(super) async fn state(folder: &Path) -> Result<v1::Git, NoGitState> {
    let commit = match git(folder, &["rev-parse", "-q", "--verify", "HEAD"]).await {
        Ok(commit) if !commit.is_empty() => commit,
        Err(refusal) if is_in_repository(folder) => return Err(refusal),
        _ => return Err(NoGitState::NoCommit),
    };

    let log = ["log", "-1", "--no-show-signature", "--format=%an <%ae>%x00%s"];
    let log = git(folder, &log).await?;
    let (author, subject) = log.split_once('\0').unwrap_or_default();
    let (author, subject) = (author.to_owned(), subject.to_owned());

    let job = CiJob::read(|name| std::env::var(name).ok());
    // With `--short`, git answers `heads/main` if there is also a tag `main`.
    let head = git(folder, &["symbolic-ref", "-q", "HEAD"]).await?;
    let branch = job.branch(head.strip_prefix("refs/heads/").map(str::to_owned), &commit);

    // A work tree that could not be compared is not known to be clean.
    let changes = ["status", "--porcelain", "--untracked-files=normal", "--", "."];
    let dirty = !git(folder, &changes).await.is_ok_and(|changes| changes.is_empty());
    let remote = git(folder, &["remote", "get-url", "origin"]).await.unwrap_or_default();
    let tag = tag(folder).await?.unwrap_or(job.tag);

    Ok(v1::Git {
        commit,
        branch,
        author,
        subject,
        dirty,
        remote: without_credentials(&remote),
        tag,
    })
}

/// Returns the checked-out commit and its nearest ancestors, or `None` if git cannot list them.
pub(super) async fn commit_log(folder: &Path) -> Option<v1::CommitLog> {
    // The commit and the 256 ancestors that the coordinator records.
    let log =
        git(folder, &["rev-list", "--timestamp", "--max-count=257", "HEAD", "--"]).await.ok()?;
    let shallow = git(folder, &["rev-parse", "--is-shallow-repository"]).await.ok()? == "true";

    let commits = log.lines().filter_map(|line| {
        let (seconds, id) = line.split_once(' ')?;
        let committed_ms = seconds.parse::<u64>().ok()?.saturating_mul(1000);
        Some(v1::LoggedCommit { id: id.to_owned(), committed_ms })
    });
    Some(v1::CommitLog { commits: commits.collect(), shallow })
}

fn is_in_repository(folder: &Path) -> bool {
    let folder = fs_err::canonicalize(folder).unwrap_or_default();
    folder.ancestors().any(|ancestor| ancestor.join(".git").exists())
}

/// Returns the tag of the checked-out commit. If there are several, returns the newest, with ties
/// broken by version order.
async fn tag(folder: &Path) -> Result<Option<String>, NoGitState> {
    let list = ["tag", "--no-column", "--points-at", "HEAD"];
    let sorted = [&list[..], &["--sort=-version:refname", "--sort=-creatordate"]].concat();
    Ok(git(folder, &sorted).await?.lines().next().map(str::to_owned))
}

/// Returns the root of the work tree that holds `folder`, if there is one.
pub(crate) async fn work_tree_root(folder: &Path) -> Option<PathBuf> {
    let root = git(folder, &["rev-parse", "--show-toplevel"]).await.ok()?;
    fs_err::canonicalize(root).ok()
}

/// Returns the paths below `root` that git does not ignore. A submodule is one path.
pub(crate) async fn work_tree_paths(root: &Path) -> Option<Vec<String>> {
    let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    Some(git(root, &list).await.ok()?.split_terminator('\0').map(str::to_owned).collect())
}

/// Returns git's output. It is empty if a query with `-q` finds nothing.
async fn git(folder: &Path, arguments: &[&str]) -> Result<String, NoGitState> {
    let child = Command::new("git")
        .arg("-C")
        .arg(folder)
        // Do not run an untrusted repository's fsmonitor hook, and take no locks for a read-only
        // query.
        .args(["-c", "core.fsmonitor=false"])
        .args(arguments)
        .env("GIT_OPTIONAL_LOCKS", "0")
        .env("GIT_TERMINAL_PROMPT", "0")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(COMMAND_TIMEOUT, child)
        .await
        .map_err(|_| NoGitState::Refused(format!("timed out after {COMMAND_TIMEOUT:?}")))?
        .map_err(|error| NoGitState::Refused(format!("cannot run git: {error}")))?;

    if output.status.success() || output.status.code() == Some(1) && arguments.contains(&"-q") {
        return Ok(String::from_utf8_lossy(&output.stdout).trim_end_matches('\n').to_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(NoGitState::Refused(stderr.split_whitespace().collect::<Vec<_>>().join(" ")))
}

/// Strips the user name, password and query from a remote's URL.
pub(super) fn without_credentials(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        // In scp-style `git@host:path` the user name is not a secret, but strip it if it includes a
        // password.
        return match url.split_once('@') {
            Some((user, rest)) if user.contains(':') => rest.to_owned(),
            _ => url.to_owned(),
        };
    };

    let rest = rest.split(['?', '#']).next().unwrap_or_default();
    let (authority, path) = match rest.find('/') {
        Some(slash) => rest.split_at(slash),
        None => (rest, ""),
    };
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    format!("{scheme}://{host}{path}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a41_credentials_are_stripped_from_git_remote_url() {
        for (url, told) in [
            ("https://user:p%40ss@host/a.git", "https://host/a.git"),
            ("https://ghp_secret@host:8443/a", "https://host:8443/a"),
            ("https://a:b@c@host/x@y", "https://host/x@y"),
            ("https://host/a.git?private_token=x#y", "https://host/a.git"),
            ("ssh://git@host/a.git", "ssh://host/a.git"),
            ("git@host:a/b.git", "git@host:a/b.git"),
            ("user:secret@host:a", "host:a"),
            ("/srv/git/a.git", "/srv/git/a.git"),
            ("", ""),
        ] {
            assert_eq!(without_credentials(url), told, "{url}");
        }
    }

    #[tokio::test]
    async fn git_state_is_read_in_repository_and_empty_outside() {
        let dir = tempfile::tempdir().expect("tempdir");
        assert_eq!(state(dir.path()).await, Err(NoGitState::NoCommit));
        let run = |arguments: &[&str]| {
            let status = std::process::Command::new("git")
                .arg("-C")
                .arg(dir.path())
                .args(["-c", "user.name=Ada", "-c", "user.email=ada@example.org"])
                .args(["-c", "commit.gpgsign=false"])
                .args(arguments)
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status();
            status.is_ok_and(|status| status.success())
        };
        if !run(&["init", "-q", "-b", "main"]) {
            runyard_testkit::skip("there is no git here");
            return;
        }
        assert_eq!(state(dir.path()).await, Err(NoGitState::NoCommit));
        let read = async || state(dir.path()).await.expect("has a commit");
        fs_err::write(dir.path().join("train.py"), "print(1)\n").expect("write");
        assert!(run(&["add", "."]) && run(&["commit", "-q", "-m", "first: a start"]));
        assert!(run(&["remote", "add", "origin", "https://u:p@host/a.git"]));
        let git = read().await;
        assert_eq!(git.commit.len(), 40);
        assert_eq!(
            (git.branch.as_str(), git.author.as_str(), git.subject.as_str(), git.dirty),
            ("main", "Ada <ada@example.org>", "first: a start", false)
        );
        assert_eq!(git.remote, "https://host/a.git");
        assert_eq!(git.tag, "", "no tag yet");
        assert!(run(&["tag", "v1.9"]) && run(&["tag", "v1.10"]));
        assert_eq!(read().await.tag, "v1.10");
        assert!(run(&["tag", "main"]));
        assert_eq!(read().await.branch, "main");
        fs_err::write(dir.path().join("train.py"), "print(2)\n").expect("write");
        assert!(read().await.dirty);
        // Only root can give the repository to another owner.
        if std::os::unix::fs::chown(dir.path(), Some(65_534), None).is_ok() && !run(&["status"]) {
            let refusal = format!("{:?}", state(dir.path()).await);
            assert!(refusal.contains("safe.directory"), "{refusal}");
        }
    }
}
