//! Resolves a branch or tag of a remote repository to a commit with `git ls-remote`.
//!
//! The URL and the ref come from a submitter. They must not select a git option or a transport that
//! runs a command, and git runs as the user of the submitter's stages.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::account::Account;
use crate::environment::{git_login_variables, login_ranges};
use crate::step::{self, StepOutcome};

#[cfg(test)]
mod tests;

const SCHEMES: [&str; 5] = ["https", "http", "ssh", "git", "file"];
/// Parts of git's messages for failures that may not recur, in lower case.
const TRANSIENT_MESSAGES: [&str; 7] = [
    "could not resolve host",
    "unable to look up",
    "failed to connect",
    "timed out",
    // "refused" or "reset".
    "connection re",
    "returned error: 5",
    "returned error: 429",
];

/// A request for the commit of a ref.
#[expect(missing_debug_implementations, reason = "it holds secrets")]
pub struct GitRefQuery {
    pub url: String,
    /// A branch, a tag, `HEAD`, a full ref name, or an abbreviated commit ID.
    pub ref_name: String,
    /// The names and values of the secrets that `url` and `ref_name` reference as `${NAME}`.
    pub secrets: Vec<(String, String)>,
    /// The user to run git as, and that user's home directory. `None` means this process's user.
    pub user: Option<(Account, PathBuf)>,
    /// Whether git may use the user's configuration and credentials.
    pub is_trusted: bool,
    pub timeout: Duration,
}

/// Why a ref could not be resolved. The message has no secret values.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct GitRefError {
    pub message: String,
    pub is_transient: bool,
}

impl GitRefQuery {
    /// Returns the commit ID. Blocks until git exits, the timeout passes or `is_cancelled` holds.
    ///
    /// # Errors
    /// Fails if the URL is not allowed, git fails, or the repository has no such ref.
    pub fn resolve(&self, is_cancelled: impl Fn() -> bool) -> Result<String, GitRefError> {
        let (url, name) = (self.expanded(&self.url), self.expanded(&self.ref_name));
        if !url.split_once("://").is_some_and(|(scheme, _)| SCHEMES.contains(&scheme)) {
            return Err(
                self.error(&format!("the URL's scheme must be one of {}", SCHEMES.join(", ")))
            );
        }

        // A branch takes precedence over a tag, as in pip. `^{}` is the commit of an annotated tag.
        let refs = if name == "HEAD" || name.starts_with("refs/") {
            vec![format!("{name}^{{}}"), name]
        } else {
            vec![
                format!("refs/heads/{name}"),
                format!("refs/tags/{name}^{{}}"),
                format!("refs/tags/{name}"),
            ]
        };

        let started = Instant::now();
        let mut commits_by_precedence = BTreeMap::new();
        let mut read_line = |line: &str| {
            if let Some((commit, ref_name)) = line.split_once('\t')
                && let Some(precedence) = refs.iter().position(|candidate| candidate == ref_name)
                && is_hexadecimal(commit)
            {
                commits_by_precedence.insert(precedence, commit.to_owned());
            }
            if is_cancelled() || started.elapsed() > self.timeout {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let stdin = File::open("/dev/null").map_err(|error| self.error(&error.to_string()))?;
        let outcome = step::run(self.command(&url).args(&refs), &stdin, &mut read_line);

        match outcome {
            Err(error) => {
                Err(self.error(&format!("{error}: {}; install git on the node", error.source)))
            }
            Ok(StepOutcome::Cancelled) => {
                Err(self.error(&format!("git timed out after {} s", self.timeout.as_secs())))
            }
            Ok(StepOutcome::Exited(status, output)) if !status.success() => {
                Err(self.error(&format!("git failed: {output}")))
            }
            Ok(StepOutcome::Exited(..)) => match commits_by_precedence.pop_first() {
                Some((_, commit)) => Ok(commit),
                // An abbreviated commit ID is already pinned, and the installer will check it.
                None if self.ref_name.len() >= 4 && is_hexadecimal(&self.ref_name) => {
                    Ok(self.ref_name.clone())
                }
                None => {
                    Err(self
                        .error(&format!("the repository has no branch or tag `{}`", self.ref_name)))
                }
            },
        }
    }

    /// Returns `git ls-remote` for `url`. The caller appends the refs to list.
    fn command(&self, url: &str) -> Command {
        let mut command = Command::new("git");
        let is_inherited = |name: &str| {
            let has_prefix =
                |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
            name == "PATH"
                || name.to_ascii_uppercase().ends_with("_PROXY")
                || has_prefix(&["SSL_CERT_", "GIT_SSL_CA"])
                || self.is_trusted && has_prefix(&["GIT_CONFIG_", "GIT_SS", "SSH_AUTH_SOCK"])
                || self.is_trusted
                    && self.user.is_none()
                    && ["HOME", "XDG_CONFIG_HOME"].contains(&name)
        };
        let inherited =
            std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited));
        command.env_clear().envs(inherited).current_dir("/");

        command.env("GIT_ALLOW_PROTOCOL", SCHEMES.join(":")).env("GIT_TERMINAL_PROMPT", "0");
        // With an empty `GIT_ASKPASS`, git does not fall back to `SSH_ASKPASS`.
        command.env("GIT_ASKPASS", "");
        command.env("SSH_ASKPASS", "false").env("SSH_ASKPASS_REQUIRE", "force");
        if let Some((account, home)) = &self.user {
            command.uid(account.user.uid).gid(account.user.gid).env("HOME", home);
        }
        if !self.is_trusted {
            command.env("HOME", "/nonexistent").env("GIT_SSH_COMMAND", "false");
        }

        let has_secrets = !self.secrets.is_empty();
        let mut url = url.to_owned();
        let login = login_ranges(&url).next();
        if has_secrets
            && url.starts_with("http")
            && let Some(login) = login
        {
            // Every user of the node can read a command line.
            let login: String = url.drain(login.start..=login.end).collect();
            let count = if self.is_trusted { std::env::var("GIT_CONFIG_COUNT").ok() } else { None };
            command.envs(git_login_variables(&url, login.trim_end_matches('@'), count.as_deref()));
        } else if !self.is_trusted || has_secrets {
            // A credential helper would offer its credentials, and store those in the URL.
            command.args(["-c", "credential.helper="]);
        }

        command.args(["ls-remote", "--", &url]);
        command
    }

    fn expanded(&self, text: &str) -> String {
        let expand = |text: String, (name, value): &(String, String)| {
            text.replace(&format!("${{{name}}}"), value)
        };
        self.secrets.iter().fold(text.to_owned(), expand)
    }

    /// Returns an error with `text` on one line, and with the secrets' names for their values.
    fn error(&self, text: &str) -> GitRefError {
        let mut secrets: Vec<_> =
            self.secrets.iter().map(|(name, value)| (name, value.trim())).collect();
        // One value may contain another.
        secrets.sort_by_key(|(_, value)| std::cmp::Reverse(value.len()));

        let mut message = text.to_owned();
        for (name, value) in secrets.into_iter().filter(|(_, value)| !value.is_empty()) {
            // git prints parts of a URL separately, and a secret may be `USER:PASSWORD` or a whole URL.
            let parts = value.split([':', '@', '/']).filter(|part| part.len() >= 8);
            for part in std::iter::once(value).chain(parts) {
                message = message.replace(part, &format!("${{{name}}}"));
            }
        }

        let is_transient = TRANSIENT_MESSAGES.iter().any(|part| text.to_lowercase().contains(part));
        let message = message.split_whitespace().collect::<Vec<_>>().join(" ");
        GitRefError { message: message.chars().take(500).collect(), is_transient }
    }
}

fn is_hexadecimal(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
