//! Asks git about the repository. Only commands that read are used.

use std::path::Path;
use std::process::{Command, Stdio};

/// Lists the paths that git ignores; directories end in `/`. Returns `None` outside a git
/// repository.
pub(super) fn ignored(root: &Path) -> Option<Vec<String>> {
    let arguments =
        ["ls-files", "--others", "--ignored", "--exclude-standard", "--directory", "-z"];
    let text = run_git(root, &arguments)?;
    Some(text.split('\0').filter(|path| !path.is_empty()).map(str::to_owned).collect())
}

/// Returns the default branch of `origin`, else `main` or `master` if it exists, else the current
/// branch.
pub(super) fn default_branch(root: &Path) -> Option<String> {
    let target = |name: &str, prefix: &str| {
        let target = run_git(root, &["symbolic-ref", "--quiet", name])?;
        target.trim_end().strip_prefix(prefix).map(str::to_owned)
    };
    let exists = |branch: &&str| {
        run_git(root, &["show-ref", "--verify", &format!("refs/heads/{branch}")]).is_some()
    };

    target("refs/remotes/origin/HEAD", "refs/remotes/origin/")
        .or_else(|| ["main", "master"].into_iter().find(exists).map(str::to_owned))
        .or_else(|| target("HEAD", "refs/heads/"))
}

/// Runs git and returns its output, or `None` if it fails.
fn run_git(root: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .arg("-C")
        .arg(root)
        .args(["-c", "core.fsmonitor=false"])
        .args(arguments)
        .env("GIT_OPTIONAL_LOCKS", "0")
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output()
        .ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
