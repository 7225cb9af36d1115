//! Derives the forge, its API URL and the repository's API path from a clone URL.
//!
//! Errors never quote a URL, because a mistyped one can contain a password.

use url::Url;

use crate::error::ForgeError;
use crate::model::ForgeKind;

/// Returns the forge that the host name suggests, such as GitLab for `gitlab.example.com`.
pub fn guess_forge(url: &str) -> Option<ForgeKind> {
    let host = CloneUrl::parse(url).ok()?.host;
    match (host.as_str(), host.split('.').next()?) {
        ("ssh.github.com", _) | (_, "github") => Some(ForgeKind::GitHub),
        ("altssh.gitlab.com", _) | (_, "gitlab") => Some(ForgeKind::GitLab),
        ("codeberg.org", _) | (_, "gitea" | "forgejo") => Some(ForgeKind::Gitea),
        _ => host.ends_with(".ghe.com").then_some(ForgeKind::GitHub),
    }
}

/// Returns the usual API URL for the repository at `url`. For SSH, it assumes HTTPS on port 443.
pub fn default_api_url(kind: ForgeKind, url: &str) -> Result<String, ForgeError> {
    let CloneUrl { host, http_origin, segments } = CloneUrl::parse(url)?;
    let origin = http_origin.unwrap_or_else(|| format!("https://{host}"));

    Ok(match (kind, host.as_str()) {
        (ForgeKind::GitHub, "github.com" | "www.github.com" | "ssh.github.com") => {
            "https://api.github.com".to_owned()
        }
        (ForgeKind::GitHub, _) if host.ends_with(".ghe.com") => format!("https://api.{host}"),
        (ForgeKind::GitHub, _) => format!("{origin}/api/v3"),
        (ForgeKind::GitLab, "altssh.gitlab.com") => "https://gitlab.com/api/v4".to_owned(),
        (ForgeKind::GitLab, _) => format!("{origin}/api/v4"),
        (ForgeKind::Gitea, _) => {
            let sub_path = &segments[..segments.len() - 2];
            let sub_path: String = sub_path.iter().map(|name| format!("/{name}")).collect();
            format!("{origin}{sub_path}/api/v1")
        }
    })
}

/// Parses the base URL of an API.
pub(crate) fn parse_api_url(api: &str) -> Result<Url, ForgeError> {
    let is_valid = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url.username().is_empty()
            && url.password().is_none()
            && url.query().is_none()
            && url.fragment().is_none()
    };

    Url::parse(api).ok().filter(is_valid).ok_or_else(|| {
        let cause = "it must be an http or https URL without a user, password or query";
        let remedy = "give --api a URL such as https://git.example.com/api/v1";
        ForgeError::new("parse the API URL", cause, remedy).permanent_if(true)
    })
}

/// Returns the repository's path below `api`: `repos/OWNER/NAME` or `projects/GROUP%2FNAME`.
pub(crate) fn repository_path(kind: ForgeKind, api: &Url, url: &str) -> Result<String, ForgeError> {
    let CloneUrl { http_origin, segments, .. } = CloneUrl::parse(url)?;
    if kind != ForgeKind::GitLab {
        return Ok(format!("repos/{}", segments[segments.len() - 2..].join("/")));
    }

    // Groups nest, so only the API URL tells how much of an HTTP path is GitLab's own sub-path.
    let root = api.path().trim_end_matches('/').strip_suffix("/api/v4").unwrap_or_default();
    let path = format!("/{}", segments.join("/"));
    let below_root =
        if http_origin.is_some() { path.strip_prefix(&format!("{root}/")) } else { None };
    Ok(format!("projects/{}", below_root.unwrap_or(&path[1..]).replace('/', "%2F")))
}

/// Percent-encodes `text` as one path segment.
pub(crate) fn encode_segment(text: &str) -> String {
    url::form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20")
}

struct CloneUrl {
    host: String,
    /// Scheme, host and port. `None` for SSH.
    http_origin: Option<String>,
    /// At least two percent-encoded path segments, without the `.git` suffix.
    segments: Vec<String>,
}

impl CloneUrl {
    fn parse(text: &str) -> Result<Self, ForgeError> {
        Self::try_parse(text).ok_or_else(|| {
            let cause = "it must be an HTTP or SSH URL with a host, an owner and a name";
            let remedy = "use the clone URL that the forge shows, or --forge none";
            ForgeError::new("parse the repository URL", cause, remedy).permanent_if(true)
        })
    }

    fn try_parse(text: &str) -> Option<Self> {
        let url = if text.contains("://") {
            Url::parse(text).ok()?
        } else {
            // The scp style, `[USER@]HOST:PATH`. An IPv6 host is in brackets.
            let colon = text.find("]:").map(|bracket| bracket + 1).or_else(|| text.find(':'))?;
            let (host, path) = (&text[..colon], &text[colon + 1..]);
            if host.contains('/') {
                return None;
            }
            Url::parse(&format!("ssh://{host}/{path}")).ok()?
        };

        let http_origin = match url.scheme() {
            "http" | "https" => Some(url.origin().ascii_serialization()),
            "ssh" => None,
            _ => return None,
        };

        let path = url.path().trim_end_matches('/');
        let path = path.strip_suffix(".git").unwrap_or(path);
        let segments: Vec<_> =
            path.split('/').filter(|name| !name.is_empty()).map(str::to_owned).collect();
        let host = url.host_str()?.to_ascii_lowercase();
        (segments.len() >= 2).then_some(Self { host, http_origin, segments })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ForgeKind::{GitHub, GitLab, Gitea};

    fn endpoint(kind: ForgeKind, api: &str, url: &str) -> String {
        format!("{api}/{}", repository_path(kind, &parse_api_url(api).unwrap(), url).unwrap())
    }

    #[test]
    fn clone_urls_map_to_api_endpoints() {
        for (kind, url, expected) in [
            (GitHub, "https://github.com/o/r.git", "https://api.github.com/repos/o/r"),
            (GitHub, "git@GitHub.com:o/r", "https://api.github.com/repos/o/r"),
            (GitHub, "ssh://git@ssh.github.com:443/o/r.git", "https://api.github.com/repos/o/r"),
            (GitHub, "https://x.ghe.com/o/r/", "https://api.x.ghe.com/repos/o/r"),
            (GitHub, "https://me@h.test:8443/o/r", "https://h.test:8443/api/v3/repos/o/r"),
            (GitLab, "git@h.test:a/b/c.git", "https://h.test/api/v4/projects/a%2Fb%2Fc"),
            (GitLab, "ssh://git@h.test:2222/a/b", "https://h.test/api/v4/projects/a%2Fb"),
            (Gitea, "http://h.test:3000/git/o/r.git", "http://h.test:3000/git/api/v1/repos/o/r"),
            (Gitea, "git@[::1]:o/r.git", "https://[::1]/api/v1/repos/o/r"),
        ] {
            assert_eq!(endpoint(kind, &default_api_url(kind, url).unwrap(), url), expected);
        }
    }

    #[test]
    fn gitlab_sub_path_is_not_part_of_the_project() {
        let api = "https://h.test/lab/api/v4";
        assert!(endpoint(GitLab, api, "https://h.test/lab/a/b.git").ends_with("/projects/a%2Fb"));
        assert!(endpoint(GitLab, api, "git@h.test:lab/b.git").ends_with("/projects/lab%2Fb"));
    }

    #[test]
    fn forge_is_guessed_from_the_host_only() {
        assert_eq!(guess_forge("git@github.com:o/r.git"), Some(GitHub));
        assert_eq!(guess_forge("https://gitlab.example.com/a/b/c"), Some(GitLab));
        assert_eq!(guess_forge("https://codeberg.org/o/r"), Some(Gitea));
        assert_eq!(guess_forge("https://example.com/github.com/r"), None);
        assert_eq!(guess_forge("/srv/github/r.git"), None);
    }

    #[test]
    fn invalid_urls_are_refused_without_being_quoted() {
        for url in ["", ":", "/a/b:c/d", "file:///a/b", "https://u:hunter2@h.test/r", "é]:"] {
            assert!(!default_api_url(Gitea, url).unwrap_err().to_string().contains("hunter2"));
        }
        assert!(parse_api_url("https://u:hunter2@h.test/api/v1").is_err());
    }
}
