//! A repository's address and credentials, and the rules for which server receives them.

use std::fmt;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use runyard_text::shell_quote;

use crate::error::{GitError, GitErrorKind};
use crate::process::GitCommand;
use crate::url::{GitUrl, UrlKind};

/// The user name for a bare token. GitHub documents it, and GitLab and Gitea accept any name.
const TOKEN_USER: &str = "x-access-token";

const SSH_COMMAND: &str = "ssh -F /dev/null -o BatchMode=yes -o IdentitiesOnly=yes \
    -o IdentityAgent=none -o PreferredAuthentications=publickey -o StrictHostKeyChecking=accept-new \
    -o GlobalKnownHostsFile=/dev/null -o ConnectTimeout=20 -o ServerAliveInterval=20 -o LogLevel=ERROR";

/// A repository's URL and credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Remote {
    pub url: String,
    /// `TOKEN` or `USER:TOKEN`. It is sent only to the scheme, host and port of `url`, or, if that
    /// is an SSH URL, to https on the same host.
    pub token: Option<String>,
    /// A private key without a passphrase. It is offered only to the host of `url`.
    pub ssh_key: Option<String>,
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // An invalid URL may hold a password.
        let url = if GitUrl::parse(&self.url).is_ok() { &self.url } else { "(invalid)" };
        f.debug_struct("Remote").field("url", &url).finish_non_exhaustive()
    }
}

/// Prepares git commands to contact the repository, its submodules and its LFS servers.
pub(crate) struct Connector {
    /// The URL of the top-level repository.
    pub(crate) url: GitUrl,
    /// `USER:TOKEN`.
    login: Option<String>,
    ssh_key: Option<String>,
    known_hosts: PathBuf,
}

impl Connector {
    pub(crate) fn new(remote: &Remote, known_hosts: &Path) -> Result<Self, GitError> {
        let token = remote.token.as_deref().map(str::trim).filter(|token| !token.is_empty());
        let login = token.map(|token| {
            if token.contains(':') { token.to_owned() } else { format!("{TOKEN_USER}:{token}") }
        });
        // OpenSSH rejects a key with carriage returns or without a final newline.
        let ssh_key = remote.ssh_key.as_ref().map(|key| key.trim().replace('\r', "") + "\n");
        let url = GitUrl::parse_repository_url(&remote.url)?;
        Ok(Self { url, login, ssh_key, known_hosts: known_hosts.to_owned() })
    }

    pub(crate) fn has_token_for(&self, url: &GitUrl) -> bool {
        self.login.is_some() && url.kind == UrlKind::Http && self.is_repository_server(url)
    }

    pub(crate) fn has_ssh_key_for(&self, url: &GitUrl) -> bool {
        self.ssh_key.is_some() && url.kind == UrlKind::Ssh && self.is_repository_server(url)
    }

    fn is_repository_server(&self, url: &GitUrl) -> bool {
        let repository_url = &self.url;
        url.host == repository_url.host
            && match (repository_url.kind, url.kind) {
                (UrlKind::Http, UrlKind::Http) | (UrlKind::Ssh, UrlKind::Ssh) => {
                    (url.is_https(), url.port) == (repository_url.is_https(), repository_url.port)
                }
                (UrlKind::Ssh, UrlKind::Http) => url.is_https() && url.port == 443,
                (UrlKind::Http, UrlKind::Ssh) => true,
                (UrlKind::Local, _) | (_, UrlKind::Local) => false,
            }
    }

    /// Replaces an SSH URL on the repository's host with its HTTP equivalent if there is no key.
    pub(crate) fn reachable_url(&self, url: GitUrl) -> GitUrl {
        let needs_key = url.kind == UrlKind::Ssh && self.ssh_key.is_none();
        if needs_key && self.url.kind == UrlKind::Http && url.host == self.url.host {
            return url.on_http_server(&self.url.server_prefix).unwrap_or(url);
        }
        url
    }

    /// Runs the command that `build_command` makes for a URL, against `url`.
    ///
    /// After a redirect git would send the token to the new host, so a command with the token
    /// follows none. It is repeated with `.git` appended, which is where GitLab redirects to, and
    /// then without the token.
    pub(crate) async fn run(
        &self,
        url: &GitUrl,
        build_command: impl Fn(&str) -> GitCommand,
    ) -> Result<Vec<u8>, GitError> {
        let command = |url: &GitUrl, token_scope| {
            self.add_remote_access(build_command(&url.to_string()), url, token_scope)
        };
        let (token_for_all_paths, no_token) = (Some(""), None);
        let redirect_error = match command(url, token_for_all_paths)?.run().await {
            Err(error) if error.kind == GitErrorKind::Redirect => error,
            result => return result.map_err(|error| self.refine_credential_error(url, error)),
        };

        for (url, token_scope) in [(&url.with_git_suffix(), token_for_all_paths), (url, no_token)] {
            let is_refusal = |kind| {
                use GitErrorKind::{Credential, NotFound, Redirect};
                matches!(kind, Redirect | NotFound | Credential)
            };
            match command(url, token_scope)?.run().await {
                Err(error) if is_refusal(error.kind) => {}
                result => return result,
            }
        }
        Err(redirect_error)
    }

    /// Changes the remedy of an authentication failure on a server that gets no credential.
    pub(crate) fn refine_credential_error(&self, url: &GitUrl, mut error: GitError) -> GitError {
        if error.kind == GitErrorKind::Credential && !self.is_repository_server(url) {
            error.kind = GitErrorKind::OtherHostCredential;
        }
        error
    }

    /// Lets `command` contact `url`. If `url` is on the repository's server, requests for paths
    /// under `token_scope` carry the token.
    pub(crate) fn add_remote_access(
        &self,
        mut command: GitCommand,
        url: &GitUrl,
        token_scope: Option<&str>,
    ) -> Result<GitCommand, GitError> {
        command.secrets_to_redact = Some(self.secrets());
        let protocols = match url.kind {
            UrlKind::Local => "file",
            UrlKind::Ssh => "ssh",
            UrlKind::Http if url.is_https() => "https",
            UrlKind::Http => "http:https",
        };
        command = command.env("GIT_ALLOW_PROTOCOL", protocols);

        if url.kind == UrlKind::Ssh {
            return self.connect_ssh(command, url).map_err(GitError::disk);
        }
        if let Some(login) = &self.login
            && let Some(scope) = token_scope
            && self.has_token_for(url)
        {
            let encoded = base64::engine::general_purpose::STANDARD.encode(login);
            let key = format!("http.{}{scope}.extraHeader", url.server_prefix);
            command = command
                .config(&key, &format!("Authorization: Basic {encoded}"))
                .config("http.followRedirects", "false");
        }
        Ok(command)
    }

    fn connect_ssh(&self, mut command: GitCommand, url: &GitUrl) -> std::io::Result<GitCommand> {
        if let Some(dir) = self.known_hosts.parent() {
            fs_err::create_dir_all(dir)?;
        }

        // Without either option, ssh would offer the keys of the coordinator's user.
        let mut identity = "-o PubkeyAuthentication=no".to_owned();
        if let Some(key) = &self.ssh_key
            && self.has_ssh_key_for(url)
        {
            // The file is created with mode 0600.
            let mut file = tempfile::NamedTempFile::with_prefix("runyard-ssh-")?;
            file.write_all(key.as_bytes())?;
            identity = ssh_path_option("IdentityFile", file.path());
            command.ssh_key_file = Some(file);
        }

        let known_hosts = ssh_path_option("UserKnownHostsFile", &self.known_hosts);
        let ssh = format!("{SSH_COMMAND} {known_hosts} {identity}");
        Ok(command.env("GIT_SSH_COMMAND", ssh).env("GIT_SSH_VARIANT", "ssh"))
    }

    /// Returns the forms in which a server may echo the token.
    fn secrets(&self) -> Vec<String> {
        let Some(login) = &self.login else { return Vec::new() };
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        // GitHub also accepts the token as the user name.
        let token = if matches!(password, "" | "x-oauth-basic") { user } else { password };
        vec![STANDARD_NO_PAD.encode(login), STANDARD_NO_PAD.encode(token), token.to_owned()]
    }
}

/// Formats an option whose value is a path, quoted for ssh and then for the shell.
fn ssh_path_option(name: &str, path: &Path) -> String {
    let path = path.to_string_lossy().replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%");
    format!("-o {}", shell_quote(&format!("{name}=\"{path}\"")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connector(url: &str, ssh_key: Option<String>) -> Connector {
        let remote = Remote { url: url.into(), token: Some("token".into()), ssh_key };
        Connector::new(&remote, Path::new("known_hosts")).expect("is valid")
    }

    fn url(text: &str) -> GitUrl {
        GitUrl::parse(text).expect("is valid")
    }

    #[test]
    fn credentials_are_for_own_host_only() {
        for own in ["https://h.invalid/a", "git@h.invalid:a"] {
            let connector = connector(own, Some("key".into()));
            assert!(connector.has_token_for(&url("https://H.invalid:443/b")));
            for other in
                ["http://h.invalid:443/a", "https://h.invalid:8/a", "https://h.invalid.x/a"]
            {
                assert!(!connector.has_token_for(&url(other)), "{other}");
            }
            assert!(connector.has_ssh_key_for(&url("ssh://git@h.invalid/b")));
            assert!(!connector.has_ssh_key_for(&url("git@other.invalid:a")));
        }
    }

    #[test]
    fn ssh_url_on_own_host_uses_https_if_there_is_no_key() {
        let connector = connector("https://h.invalid:3000/org/a.git", None);
        let submodule = url("git@h.invalid:org/a.git").resolve("../b.git").expect("resolves");
        assert_eq!(submodule.to_string(), "git@h.invalid:org/b.git");
        assert_eq!(connector.reachable_url(submodule), url("https://h.invalid:3000/org/b.git"));
        assert_eq!(connector.reachable_url(url("git@x.invalid:b")), url("git@x.invalid:b"));
    }
}
