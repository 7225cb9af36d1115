//! The flags of `repos add` and `repos set`, and the defaults that come from a clone URL.

use std::time::Duration;

use runyard_errors::{CliError, Result};
use runyard_proto::v1;
use runyard_types::Name;

use crate::commands::value_parsers::parse_duration;

/// The settings of a repository, other than its URL.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub(super) struct SettingsArgs {
    /// API for pull requests and statuses; gitea also covers Forgejo [default: guessed from the
    /// host name, else none]
    #[arg(long, value_parser = ["github", "gitlab", "gitea", "none"])]
    pub(super) forge: Option<String>,
    /// Base URL of the forge's API [default: derived from the clone URL]
    #[arg(long, value_name = "URL")]
    pub(super) api: Option<String>,
    /// Name of the secret with the access token, as TOKEN or USER:TOKEN; required with a forge
    #[arg(long, value_name = "SECRET")]
    pub(super) credential: Option<String>,
    /// Log in as the GitHub App with this app ID or client ID; --credential then names the secret
    /// with its private key
    #[arg(long, value_name = "ID")]
    pub(super) github_app: Option<String>,
    /// Another private repository of the same owner that the GitHub App may fetch as a submodule;
    /// repeatable
    #[arg(long = "app-submodule", value_name = "NAME")]
    pub(super) app_submodules: Vec<String>,
    /// Name of the secret with the SSH private key
    #[arg(long, value_name = "SECRET")]
    pub(super) ssh_key: Option<String>,
    /// Name of the secret that signs webhooks; without it, webhooks are refused
    #[arg(long, value_name = "SECRET")]
    pub(super) webhook_secret: Option<String>,
    /// How often to check for new commits, from 1s to 24h [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_poll_interval)]
    pub(super) poll: Option<Duration>,
    /// Pipeline file, from the repository's root; repeatable [default: runyard.yaml]
    #[arg(long = "file", value_name = "PATH")]
    pub(super) files: Vec<String>,
    /// Branches or tags whose runs promote and deploy; repeatable [default: the default branch]
    #[arg(long, value_name = "REF_GLOB")]
    pub(super) release: Vec<String>,
    /// Secret that runs outside the release refs may get, except those of forks; repeatable
    #[arg(long = "branch-secret", value_name = "SECRET")]
    pub(super) branch_secrets: Vec<String>,
    /// Address of the web UI, for links to runs [default: the address that this client uses]
    #[arg(long, value_name = "URL")]
    pub(super) link: Option<String>,
}

impl SettingsArgs {
    /// Returns `old` with the given flags and a new `url` applied.
    pub(super) fn apply(
        self,
        url: Option<String>,
        old: v1::RepositorySettings,
    ) -> v1::RepositorySettings {
        let url = url.unwrap_or(old.url.clone());
        let forge = self.forge.unwrap_or(old.forge.clone());
        // The old API must not get the token of another forge or host.
        let keeps_api = forge == old.forge && host(&url) == host(&old.url);

        let replace_list = |new: Vec<String>, old: Vec<String>| {
            if new.is_empty() {
                old
            } else {
                new.into_iter().filter(|item| !item.is_empty()).collect()
            }
        };
        let to_ms = |poll: Duration| u64::try_from(poll.as_millis()).unwrap_or(u64::MAX);

        v1::RepositorySettings {
            url,
            forge,
            api: self.api.or(keeps_api.then_some(old.api)).unwrap_or_default(),
            credential: self.credential.unwrap_or(old.credential),
            github_app: self.github_app.unwrap_or(old.github_app),
            app_submodules: replace_list(self.app_submodules, old.app_submodules),
            ssh_key: self.ssh_key.unwrap_or(old.ssh_key),
            webhook_secret: self.webhook_secret.unwrap_or(old.webhook_secret),
            poll_ms: self.poll.map_or(old.poll_ms, to_ms),
            files: replace_list(self.files, old.files),
            release: replace_list(self.release, old.release),
            branch_secrets: replace_list(self.branch_secrets, old.branch_secrets),
            link: self.link.unwrap_or(old.link),
        }
    }
}

/// Parses `--poll`. An empty value gives zero, which the coordinator reads as its default.
fn parse_poll_interval(text: &str) -> Result<Duration, String> {
    if text.is_empty() {
        return Ok(Duration::ZERO);
    }
    match parse_duration(text)? {
        Duration::ZERO => Err("use an interval from 1s to 24h".to_owned()),
        interval => Ok(interval),
    }
}

/// Returns the host of a clone URL. Empty for a path.
fn host(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split('/').next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    host.split_inclusive(if host.starts_with('[') { ']' } else { ':' })
        .next()
        .map_or("", |host| host.trim_end_matches(':'))
}

/// Makes a relative path absolute, and returns any other URL unchanged. As in git, a colon before
/// the first slash means a remote host.
pub(super) fn resolve_url(url: &str) -> Result<String> {
    if url.starts_with('/') || url.split('/').next().is_some_and(|first| first.contains(':')) {
        return Ok(url.to_owned());
    }

    // The text is not quoted, because it may be a mistyped URL with a token.
    let path = std::path::Path::new(url).canonicalize().map_err(|error| {
        CliError::usage(format!("the repository is neither a URL nor a readable path: {error}"))
            .help("give a clone URL, such as https://github.com/OWNER/NAME.git")
    })?;
    path.into_os_string().into_string().map_err(|_| {
        CliError::usage("the repository's path is not valid UTF-8").help("rename the directory")
    })
}

/// Derives a repository's name from the last part of its URL.
pub(super) fn default_name(url: &str) -> Result<String> {
    let path = url.split(['?', '#']).next().unwrap_or_default().trim_end_matches('/');
    let path = path.strip_suffix(".git").unwrap_or(path).trim_end_matches('/');
    let last_segment = path.rsplit(['/', ':', '@']).next().unwrap_or_default().to_ascii_lowercase();
    let name =
        last_segment.replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "-");
    let name = name.trim_matches(['.', '_', '-']);
    Name::new(name).map(|name| name.to_string()).map_err(|_| {
        CliError::usage("cannot derive a repository name from the URL").help("give one with --name")
    })
}
