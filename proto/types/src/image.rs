//! Parsing and validation of container image references.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Digest;

/// The registry used when a reference specifies none.
const REGISTRY_DEFAULT: &str = "docker.io";
/// The default registry's namespace for single-component names.
const OFFICIAL_NAMESPACE: &str = "library/";
const TAG_DEFAULT: &str = "latest";
/// Maximum length of a name in bytes, excluding its tag.
const NAME_MAX: usize = 255;
const TAG_MAX: usize = 128;

/// A fully qualified image reference, such as `docker.io/library/python:3.12` or
/// `ghcr.io/org/tool@sha256:…`.
///
/// It begins with a registry and contains no whitespace, so that it cannot be mistaken for a
/// command-line option or a path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ImageRef {
    /// The registry and repository path.
    name: String,
    version: TagOrDigest,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum TagOrDigest {
    /// A mutable tag, which the registry may point at another image at any time.
    Tag(String),
    /// The SHA-256 of the image's manifest, which always identifies the same image.
    Digest(Digest),
}

/// An invalid image reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{input}` is not a valid image reference: {reason}")]
pub struct ImageError {
    /// The rejected text, escaped and truncated.
    input: String,
    reason: &'static str,
}

impl ImageRef {
    /// Parses a possibly abbreviated reference. As in Docker, `python` means
    /// `docker.io/library/python:latest`. If there is a digest, the tag is dropped.
    pub fn parse(text: &str) -> Result<Self, ImageError> {
        parse(text).map_err(|reason| {
            let max_chars = 80;
            let input = crate::escape_invisible(text, max_chars);
            ImageError { input, reason }
        })
    }

    /// Returns the registry: a host with an optional port.
    pub fn registry(&self) -> &str {
        self.name.split('/').next().unwrap_or_default()
    }

    /// Returns the manifest's SHA-256 if the reference is pinned by digest.
    pub fn digest(&self) -> Option<Digest> {
        match &self.version {
            TagOrDigest::Tag(_) => None,
            TagOrDigest::Digest(digest) => Some(*digest),
        }
    }

    /// Returns this reference pinned to the manifest `digest`.
    #[must_use]
    pub fn at(&self, digest: Digest) -> Self {
        Self { name: self.name.clone(), version: TagOrDigest::Digest(digest) }
    }
}

impl fmt::Display for ImageRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.version {
            TagOrDigest::Tag(tag) => write!(f, "{}:{tag}", self.name),
            TagOrDigest::Digest(digest) => write!(f, "{}@sha256:{digest}", self.name),
        }
    }
}

impl fmt::Debug for ImageRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl From<ImageRef> for String {
    fn from(image: ImageRef) -> Self {
        image.to_string()
    }
}

impl TryFrom<String> for ImageRef {
    type Error = ImageError;
    fn try_from(text: String) -> Result<Self, ImageError> {
        Self::parse(&text)
    }
}

fn parse(text: &str) -> Result<ImageRef, &'static str> {
    let (rest, digest) = match text.split_once('@') {
        Some((rest, digest)) => (rest, Some(parse_digest(digest)?)),
        None => (text, None),
    };

    let last_component_start = rest.rfind('/').map_or(0, |slash| slash + 1);
    let (name, tag) = match rest[last_component_start..].split_once(':') {
        Some((last_component, tag)) => {
            (&rest[..last_component_start + last_component.len()], parse_tag(tag)?)
        }
        None => (rest, TAG_DEFAULT),
    };

    let name = full_name(name)?;
    let version = digest.map_or_else(|| TagOrDigest::Tag(tag.to_owned()), TagOrDigest::Digest);
    Ok(ImageRef { name, version })
}

fn parse_digest(text: &str) -> Result<Digest, &'static str> {
    let hex = text.strip_prefix("sha256:").filter(|hex| !hex.contains(char::is_uppercase));
    let digest = hex.and_then(|hex| Digest::parse(hex).ok());
    digest.ok_or("`@` must be followed by `sha256:` and 64 hexadecimal digits")
}

fn parse_tag(tag: &str) -> Result<&str, &'static str> {
    let is_word_byte = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    let is_valid = tag.bytes().next().is_some_and(is_word_byte)
        && tag.len() <= TAG_MAX
        && tag.bytes().all(|b| is_word_byte(b) || b == b'.' || b == b'-');
    is_valid.then_some(tag).ok_or("a tag must be 1 to 128 letters, digits, `_`, `.` and `-`")
}

fn full_name(name: &str) -> Result<String, &'static str> {
    // Docker's rule: the first component is a host if it has a dot or a port, or is `localhost`.
    let is_host = |first: &str| first.contains(['.', ':']) || first == "localhost";
    let (registry, path) = match name.split_once('/') {
        Some((first, path)) if is_host(first) => (first, path.to_owned()),
        Some(_) => (REGISTRY_DEFAULT, name.to_owned()),
        None => (REGISTRY_DEFAULT, format!("{OFFICIAL_NAMESPACE}{name}")),
    };

    if !is_registry(registry) {
        return Err("the part before the first `/` is not a valid registry");
    }
    if !path.split('/').all(is_path_component) {
        return Err(
            "a name must consist of lowercase letters and digits, separated by `/` or a single `.`, `_` or `-`",
        );
    }

    let qualified = format!("{registry}/{path}");
    if qualified.len() > NAME_MAX {
        Err("the name is longer than 255 characters")
    } else {
        Ok(qualified)
    }
}

/// Returns whether `text` is a host name or address with an optional port.
fn is_registry(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, port),
        None => (text, "443"),
    };

    let is_dns_label = |part: &str| {
        let is_valid_edge = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
        let bytes = part.as_bytes();
        is_valid_edge(bytes.first())
            && is_valid_edge(bytes.last())
            && bytes.iter().all(|b| b.is_ascii_alphanumeric() || *b == b'-')
    };
    host.split('.').all(is_dns_label)
        && port.bytes().all(|b| b.is_ascii_digit())
        && port.parse::<u16>().is_ok()
}

/// Returns whether `part` is a valid path component in the registry protocol's grammar.
fn is_path_component(part: &str) -> bool {
    let is_alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let bytes = part.as_bytes();
    let edges = [bytes.first(), bytes.last()];
    let separators = part.split(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit());
    edges.iter().all(|edge| edge.is_some_and(|b| is_alphanumeric(*b)))
        && separators.filter(|separator| !separator.is_empty()).all(|separator| {
            matches!(separator, "." | "_" | "__") || separator.bytes().all(|b| b == b'-')
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_names_are_fully_qualified_like_docker() {
        let hex = "a".repeat(64);
        for (text, full) in [
            ("python", "docker.io/library/python:latest"),
            ("python:3.12", "docker.io/library/python:3.12"),
            ("org/tool", "docker.io/org/tool:latest"),
            ("localhost/busy", "localhost/busy:latest"),
            ("localhost:5000/busy:v1", "localhost:5000/busy:v1"),
            ("nvcr.io/nvidia/pytorch:24.05-py3", "nvcr.io/nvidia/pytorch:24.05-py3"),
            ("10.0.0.7:5000/a/b_c/d--e", "10.0.0.7:5000/a/b_c/d--e:latest"),
        ] {
            assert_eq!(ImageRef::parse(text).expect(text).to_string(), full);
        }
        let pinned = ImageRef::parse(&format!("python:3.12@sha256:{hex}")).expect("a digest");
        assert_eq!(pinned.to_string(), format!("docker.io/library/python@sha256:{hex}"));
        assert_eq!(pinned.digest().map(|d| d.to_string()), Some(hex));
        assert_eq!(pinned.registry(), "docker.io");
        let tagged = ImageRef::parse("python:3.12").expect("a tag");
        assert_eq!(tagged.digest(), None);
        assert_eq!(tagged.at(pinned.digest().expect("a digest")), pinned);
        assert_eq!(ImageRef::parse(&pinned.to_string()), Ok(pinned), "a full name stays as it is");
    }

    #[test]
    fn a14_hostile_names_of_images_are_refused() {
        let long = "a".repeat(300);
        for bad in [
            "",
            " ",
            "-v",
            "--privileged",
            "--volume=/:/host",
            "python --privileged",
            "python\n",
            "python;id",
            "$(id)",
            "../../etc/passwd",
            "/etc/passwd",
            "a//b",
            "a/../b",
            "docker.io/../x",
            "dir:/etc",
            "docker-archive:/tmp/x.tar",
            "containers-storage:[overlay@/]x",
            "docker://python",
            "oci:/x:y",
            "host/-x",
            "-host.io/x",
            "host.io:port/x",
            "host.io:99999/x",
            "user:password@host.io/x",
            "Python",
            "a__-b",
            "python:",
            "python:-x",
            "python:a b",
            "python@sha256:abc",
            "python@md5:abc",
            "python@",
            "p\u{0}x",
            "pythön",
            &long,
        ] {
            let refused = ImageRef::parse(bad);
            assert!(refused.is_err(), "{bad:?} was taken for {refused:?}");
        }
        let message = ImageRef::parse("\u{1b}[2Jx").expect_err("refused").to_string();
        assert!(!message.contains('\u{1b}'), "{message:?}");
    }
}
