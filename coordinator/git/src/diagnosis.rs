//! Turns the error output of git, ssh and git-lfs into a [`GitError`].

use crate::error::{GitError, GitErrorKind as Kind};

/// A kind of failure, its description, and the lowercase phrases that identify it.
type Symptom = (Kind, &'static str, &'static [&'static str]);

const LINES_MAX: usize = 5;
const LINE_CHARS_MAX: usize = 300;

const DISK_SYMPTOM: Symptom = (
    Kind::Disk,
    "cannot write to the coordinator's disk",
    &["no space left", "quota exceeded", "read-only file system", "out of diskspace"],
);

/// Failures of commands that read only the mirror. The first match wins.
const LOCAL_SYMPTOMS: &[Symptom] = &[
    DISK_SYMPTOM,
    (
        Kind::Refused,
        "git refuses the commit's content",
        &["invalid path", "name too long", "unable to create symlink", "bad config", "encoding"],
    ),
];

/// Failures of commands that contact a server. The first match wins.
const REMOTE_SYMPTOMS: &[Symptom] = &[
    DISK_SYMPTOM,
    (Kind::LfsMissing, "git-lfs is not installed", &["'lfs' is not a git command"]),
    (Kind::SshMissing, "ssh is not installed", &["ssh: not found", "ssh: command not found"]),
    (Kind::RefGone, "the server does not have it", &["couldn't find remote ref", "not our ref"]),
    (Kind::HostKey, "the server's SSH host key has changed", &["host key verification failed"]),
    (Kind::Ownership, "another user owns the repository", &["dubious ownership"]),
    (
        Kind::Certificate,
        "the server's certificate is not trusted",
        &["certificate verif", "ssl certificate", "certificate subject", "x509:", "server verif"],
    ),
    (Kind::Redirect, "the server redirects to another URL", &["returned error: 30"]),
    (
        Kind::Credential,
        "the credential is missing, wrong or expired",
        &[
            "authentication failed",
            "authentication required",
            "authorization error",
            "could not read username",
            "could not read password",
            "git credentials for",
            "returned error: 401",
            "returned error: 403",
            "permission denied (",
            "access denied",
            "bad credentials",
        ],
    ),
    (
        Kind::WebPage,
        "the server sent a web page instead of the repository",
        &["is this a git repository?"],
    ),
    (Kind::NotPushed, "the server does not have an object", &[" [404] ", "remote missing object"]),
    (
        Kind::NotFound,
        "the repository was not found",
        &["not found", "not be found", "cannot find repo", "does not appear to be a git repo"],
    ),
    (
        Kind::Unreachable,
        "the server is unreachable or failed",
        &[
            "unable to access",
            "could not resolve",
            "could not read from remote",
            "connection ",
            "dial tcp",
            "timed out",
            "rpc failed",
            "early eof",
            "hung up",
            "unexpected disconnect",
        ],
    ),
];

/// Describes a failure from `stderr`, which must already be redacted.
pub(crate) fn diagnose(operation: &str, stderr: &str, is_remote: bool) -> GitError {
    let lowercase = stderr.to_lowercase();
    let symptoms = if is_remote { REMOTE_SYMPTOMS } else { LOCAL_SYMPTOMS };
    let (kind, cause) = symptoms
        .iter()
        .find(|(_, _, phrases)| phrases.iter().any(|phrase| lowercase.contains(phrase)))
        .map_or((Kind::Other, "git failed"), |&(kind, cause, _)| (kind, cause));
    GitError::new(kind, operation, format_args!("{cause} ({})", summary(stderr)))
}

/// Replaces each of `secrets` in `text`.
pub(crate) fn redact(text: &str, secrets: &[String]) -> String {
    let secrets = secrets.iter().filter(|secret| !secret.is_empty());
    secrets.fold(text.to_owned(), |text, secret| text.replace(secret, "[redacted]"))
}

/// Joins the last informative lines into one short line without control characters.
fn summary(stderr: &str) -> String {
    const ADVICE_PREFIXES: [&str; 4] =
        ["Please make sure", "and the repository exists", "hint:", "@@@"];
    let lines: Vec<&str> = stderr
        .split(['\n', '\r'])
        .map(str::trim)
        .filter(|line| {
            !line.is_empty() && !ADVICE_PREFIXES.iter().any(|prefix| line.starts_with(prefix))
        })
        .collect();

    let last_lines = lines[lines.len().saturating_sub(LINES_MAX)..]
        .iter()
        .map(|line| line.chars().filter(|c| !c.is_control()).take(LINE_CHARS_MAX).collect());
    last_lines.collect::<Vec<String>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_submodule_points_to_the_scope_of_an_app() {
        let error = diagnose("fetch", "remote: Repository not found.", true);
        assert!(error.in_submodule("lib").remedy().contains("--app-submodule"));
    }

    #[test]
    fn web_page_points_to_the_account() {
        let stderr = "fatal: https://h.invalid/a.git/info/refs not valid: could not determine hash \
                      algorithm; is this a git repository?";
        let error = diagnose("list the refs", stderr, true);
        assert!(error.remedy().contains("account is blocked") && !error.is_permanent(), "{error}");
    }
}
