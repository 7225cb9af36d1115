//! Inputs that are fetched from outside the cluster: `s3://`, `https://` and `hf://`.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Maximum length of a remote source, in bytes.
const SOURCE_BYTES_MAX: usize = 2048;

/// The kind of a repository on the Hugging Face Hub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HubRepoKind {
    Model,
    Dataset,
}

/// The location of a remote input.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemoteSource {
    /// One object, or all objects below a prefix. `key` is as written: it may be empty, and it may
    /// end with `/`.
    S3 { bucket: String, key: String },
    /// One file. `sha256` is its expected digest, in lowercase hexadecimal.
    Https { url: String, sha256: Option<String> },
    /// A repository, at a branch, tag or commit.
    HuggingFace { kind: HubRepoKind, repo: String, revision: String },
}

impl RemoteSource {
    /// Returns whether `text` begins with the scheme of a remote source.
    pub fn has_remote_scheme(text: &str) -> bool {
        ["s3://", "https://", "http://", "hf://"].iter().any(|scheme| text.starts_with(scheme))
    }

    /// Parses a source whose content must have the given SHA-256 digest.
    ///
    /// # Errors
    /// Fails if the source is invalid, or if a digest is given for anything but a URL.
    pub fn parse_with_sha256(text: &str, sha256: Option<&str>) -> Result<Self, RemoteSourceError> {
        let fail = |reason: &str| Err(RemoteSourceError(reason.to_owned()));
        if text.len() > SOURCE_BYTES_MAX {
            return fail(&format!("it is longer than {SOURCE_BYTES_MAX} bytes"));
        }
        if text.contains(char::is_control) {
            return fail("it contains a control character");
        }

        let parsed = match text.split_once("://") {
            Some(("https" | "http", _)) => parse_url(text, sha256),
            _ if sha256.is_some() => Err("`sha256` is only allowed with a URL"),
            Some(("s3", rest)) => parse_s3(rest),
            Some(("hf", rest)) => parse_hub(rest),
            _ => Err("it must begin with `s3://`, `https://` or `hf://`"),
        };
        parsed.or_else(fail)
    }
}

/// Why text is not a valid remote source. The message omits the text, which may hold a credential.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid remote source: {0}")]
pub struct RemoteSourceError(String);

impl FromStr for RemoteSource {
    type Err = RemoteSourceError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse_with_sha256(text, None)
    }
}

impl fmt::Display for RemoteSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, key } if key.is_empty() => write!(f, "s3://{bucket}"),
            Self::S3 { bucket, key } => write!(f, "s3://{bucket}/{key}"),
            Self::Https { url, .. } => f.write_str(url),
            Self::HuggingFace { kind: HubRepoKind::Model, repo, revision } => {
                write!(f, "hf://{repo}@{revision}")
            }
            Self::HuggingFace { kind: HubRepoKind::Dataset, repo, revision } => {
                write!(f, "hf://datasets/{repo}@{revision}")
            }
        }
    }
}

/// Returns whether `name` is one path component of letters, digits, `.`, `_` and `-`.
fn is_plain_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    !name.is_empty() && name.bytes().all(is_plain) && name != "." && !name.contains("..")
}

fn parse_s3(rest: &str) -> Result<RemoteSource, &'static str> {
    let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));

    if bucket.contains(['@', ':']) {
        return Err("write `s3://BUCKET/KEY`; credentials and the endpoint come from the secrets \
                    AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL");
    }
    if !is_plain_name(bucket) {
        return Err("a bucket's name consists of letters, digits, `.`, `_` and `-`");
    }
    if key.contains('*') {
        return Err("a key cannot contain `*`; name the prefix, and select files with `include`");
    }
    let mut parts = key.strip_suffix('/').unwrap_or(key).split('/');
    if !key.is_empty() && parts.any(|part| matches!(part, "" | "." | "..")) {
        return Err("the key has an empty, `.` or `..` component");
    }

    Ok(RemoteSource::S3 { bucket: bucket.to_owned(), key: key.to_owned() })
}

fn parse_url(text: &str, sha256: Option<&str>) -> Result<RemoteSource, &'static str> {
    let (scheme, rest) = text.split_once("://").unwrap_or_default();
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = match authority.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next(),
        None => authority.split(':').next(),
    };
    let host = host.unwrap_or_default();

    if authority.contains('@') {
        return Err("a URL cannot contain a user name or password, because runs record it");
    }
    if host.is_empty() {
        return Err("the URL has no host");
    }
    if text.contains([' ', '\\']) {
        return Err("the URL contains a space or a backslash; write them as `%20` and `%5C`");
    }
    if sha256.is_some_and(|hex| hex.len() != 64 || !hex.bytes().all(|b| b.is_ascii_hexdigit())) {
        return Err("`sha256` must have 64 hexadecimal digits, as `sha256sum` prints them");
    }

    let is_loopback = matches!(host, "localhost" | "::1")
        || host.parse::<Ipv4Addr>().is_ok_and(|address| address.is_loopback());
    if scheme == "http" && sha256.is_none() && !is_loopback {
        return Err("`http://` does not protect the content; use `https://`, or add `sha256`");
    }

    Ok(RemoteSource::Https { url: text.to_owned(), sha256: sha256.map(str::to_ascii_lowercase) })
}

fn parse_hub(rest: &str) -> Result<RemoteSource, &'static str> {
    let (path, revision) = rest.split_once('@').unwrap_or((rest, "main"));
    let path = path.strip_suffix('/').unwrap_or(path);
    let (kind, repo) = match path.split_once('/') {
        Some(("datasets", repo)) => (HubRepoKind::Dataset, repo),
        Some(("models", repo)) => (HubRepoKind::Model, repo),
        _ => (HubRepoKind::Model, path),
    };

    if repo.split('/').count() > 2 {
        return Err("write `hf://ORG/NAME@REVISION` or `hf://datasets/ORG/NAME@REVISION`, and \
                    select files with `include`");
    }
    // The cache layout joins the parts of a name with `--`.
    if !repo.split('/').all(is_plain_name) || repo.contains("--") {
        return Err("a repository's name consists of letters, digits and single `.`, `_` and `-`");
    }
    if !revision.split('/').all(|part| is_plain_name(&part.replace('+', "-"))) {
        return Err("the revision must be a branch, a tag or a commit");
    }

    Ok(RemoteSource::HuggingFace { kind, repo: repo.to_owned(), revision: revision.to_owned() })
}
