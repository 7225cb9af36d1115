//! Parses repository URLs. The grammar is narrow, so that git, curl and ssh cannot find a different
//! host in a URL than this parser does.

use std::fmt;

use crate::error::{GitError, GitErrorKind};

/// How a repository is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UrlKind {
    Http,
    Ssh,
    Local,
}

/// Accepts `https://`, `http://`, `ssh://`, `USER@HOST:PATH`, `file://` and absolute paths.
///
/// The error does not repeat the URL, which may hold a password.
pub fn check_url(url: &str) -> Result<UrlKind, GitError> {
    GitUrl::parse_repository_url(url).map(|url| url.kind)
}

/// A validated URL. It displays as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GitUrl {
    pub(crate) kind: UrlKind,
    /// Everything before the path, such as `https://host:3000` or `git@host:`.
    pub(crate) server_prefix: String,
    pub(crate) path: String,
    /// In lowercase, and empty for a local repository.
    pub(crate) host: String,
    pub(crate) port: u16,
}

const UNSUPPORTED: &str = "it is not an https, http or ssh URL, or an absolute path";

impl GitUrl {
    pub(crate) fn parse_repository_url(url: &str) -> Result<Self, GitError> {
        Self::parse(url).map_err(|reason| {
            GitError::new(GitErrorKind::InvalidUrl, "use the repository's URL", reason)
        })
    }

    pub(crate) fn parse(url: &str) -> Result<Self, &'static str> {
        if url.contains(char::is_control) {
            return Err("it contains a control character");
        }

        let local_path = url.strip_prefix("file://").unwrap_or(url);
        let (kind, authority, path, default_port) = if local_path.starts_with('/') {
            (UrlKind::Local, "", local_path, 0)
        } else if let Some((scheme, rest)) = url.split_once("://") {
            let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            match scheme {
                "https" => (UrlKind::Http, authority, path, 443),
                "http" => (UrlKind::Http, authority, path, 80),
                "ssh" => (UrlKind::Ssh, authority, path, 22),
                _ => return Err(UNSUPPORTED),
            }
        } else {
            let colon = url.find("]:").map(|bracket| bracket + 1).or_else(|| url.find(':'));
            let (authority, path) = url.split_at(colon.ok_or(UNSUPPORTED)?);
            let path = &path[1..];
            // `NAME::ADDRESS` runs a remote helper.
            if path.starts_with([':', '-']) || authority.contains('/') {
                return Err(UNSUPPORTED);
            }
            if path.split_once('@').is_some_and(|(_, rest)| rest.contains(':')) {
                return Err("it contains a password or token");
            }
            (UrlKind::Ssh, authority, path, 22)
        };

        let (host, port) = match kind {
            UrlKind::Local => (String::new(), 0),
            UrlKind::Http | UrlKind::Ssh => {
                let address = parse_authority(kind, authority, default_port)?;
                check_path(kind, path)?;
                address
            }
        };
        let prefix = url[..url.len() - path.len()].to_owned();
        Ok(Self { kind, server_prefix: prefix, path: path.to_owned(), host, port })
    }

    /// Resolves a URL from `.gitmodules`, which may be relative to this one.
    pub(crate) fn resolve(&self, url: &str) -> Result<Self, &'static str> {
        if !url.starts_with("./") && !url.starts_with("../") {
            return Self::parse_remote(url);
        }

        let path = runyard_text::resolve_path(&self.path, url).inside_root();
        let path = path.ok_or("it leads above the server's root")?;

        let is_scp_relative = self.server_prefix.ends_with(':') && !self.path.starts_with('/');
        let root = if is_scp_relative { "" } else { "/" };
        Self::parse(&format!("{}{root}{path}", self.server_prefix))
    }

    /// Parses a URL from a commit, which must not name the coordinator's disk. Drops the user name
    /// that some forges put in their https URLs.
    pub(crate) fn parse_remote(url: &str) -> Result<Self, &'static str> {
        let without_user = url.split_once("://").and_then(|(scheme, rest)| {
            let (user, rest) = rest.split_once('@')?;
            (scheme.starts_with("http") && is_plain_name(user))
                .then(|| format!("{scheme}://{rest}"))
        });

        let url = Self::parse(without_user.as_deref().unwrap_or(url))?;
        if url.kind == UrlKind::Local {
            return Err("it is a path on the coordinator");
        }
        Ok(url)
    }

    pub(crate) fn is_https(&self) -> bool {
        self.server_prefix.starts_with("https://")
    }

    /// Returns the same path on the HTTP server at `prefix`.
    pub(crate) fn on_http_server(&self, prefix: &str) -> Option<Self> {
        Self::parse(&format!("{prefix}/{}", self.path.trim_start_matches('/'))).ok()
    }

    /// Returns the URL with a path that ends in `.git`.
    pub(crate) fn with_git_suffix(&self) -> Self {
        let path = self.path.trim_end_matches('/');
        Self { path: format!("{}.git", path.strip_suffix(".git").unwrap_or(path)), ..self.clone() }
    }
}

impl fmt::Display for GitUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.server_prefix, self.path)
    }
}

fn parse_authority(
    kind: UrlKind,
    authority: &str,
    default_port: u16,
) -> Result<(String, u16), &'static str> {
    let address = match authority.rsplit_once('@') {
        None => authority,
        Some((user, _)) if kind == UrlKind::Http || user.contains(':') => {
            return Err("it contains a user name, password or token");
        }
        Some((user, address)) if is_plain_name(user) => address,
        Some(_) => return Err("its user name is invalid"),
    };

    let (host, port) = match address.rsplit_once(':') {
        // The last colon of a bare IPv6 address starts no port.
        Some((host, port)) if !address.ends_with(']') => match port.parse() {
            Ok(number) if !port.starts_with(['+', '0']) => (host, number),
            _ => return Err("its port is invalid"),
        },
        _ => (address, default_port),
    };

    let in_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_ipv6 = in_brackets.is_some_and(|host| host.parse::<std::net::Ipv6Addr>().is_ok());
    if !is_ipv6 && !is_plain_name(host) {
        return Err("its host name is invalid");
    }
    Ok((host.to_ascii_lowercase(), port))
}

fn check_path(kind: UrlKind, path: &str) -> Result<(), &'static str> {
    if path.is_empty() {
        return Err("it has no path");
    }
    if path.contains(['?', '#']) {
        return Err("it has a query or fragment, which may hold a token");
    }

    // Git decodes an ssh URL and then takes brackets anywhere in it for the host.
    let lowercase = path.to_ascii_lowercase();
    let is_ambiguous = ["[", "%5b", "\\", "%0", "%1"].iter().any(|text| lowercase.contains(text));
    if is_ambiguous || (kind == UrlKind::Http && path.contains(' ')) {
        return Err("its path contains a bracket, backslash, space or control character");
    }
    Ok(())
}

fn is_plain_name(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with('-')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}
