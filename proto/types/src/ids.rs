//! Validated names chosen by users, and system-generated unique IDs.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize};

/// An invalid name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{input}` is not a valid {kind}: use 1 to 63 characters from a-z, 0-9, '.', '_' and '-', starting and \
     ending with a letter or digit{}",
    non_ascii_note(.input)
)]
pub struct IdError {
    kind: &'static str,
    /// The rejected text, escaped and truncated.
    input: String,
}

impl IdError {
    pub(crate) fn new(kind: &'static str, text: &str) -> Self {
        let max_chars = 80;
        let input = crate::escape_invisible(text, max_chars);
        Self { kind, input }
    }
}

/// Names the first non-ASCII character, which may look like an allowed one.
fn non_ascii_note(text: &str) -> String {
    let non_ascii = text.chars().find(|c| !c.is_ascii());
    non_ascii.map(|c| format!("; it contains `{c}` (U+{:04X})", u32::from(c))).unwrap_or_default()
}

fn is_valid_name(text: &str) -> bool {
    let is_valid_edge =
        |b: Option<&u8>| b.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    let bytes = text.as_bytes();
    bytes.len() <= 63
        && is_valid_edge(bytes.first())
        && is_valid_edge(bytes.last())
        && !text.contains("..")
        && bytes.iter().all(|b| {
            b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'_' | b'-')
        })
}

/// Deserializes a name without an intermediate `String`, because the state can hold millions of
/// them.
struct NameVisitor<T>(fn(&str) -> Result<T, IdError>);

impl<T> Visitor<'_> for NameVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<T, E> {
        (self.0)(text).map_err(E::custom)
    }
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $kind:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Hash, Serialize)]
        #[serde(transparent)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Validates `text`: it must match `[a-z0-9._-]{1,63}`, begin and end with a letter or
            /// digit, and not contain `..`.
            pub fn new(text: &str) -> Result<Self, IdError> {
                if is_valid_name(text) { Ok(Self(text.into())) } else { Err(IdError::new($kind, text)) }
            }
            /// Returns the name as a string.
            pub fn as_str(&self) -> &str { &self.0 }
        }
        impl Ord for $name {
            /// Compares the strings. The keys of related entities usually share their names'
            /// allocations, so pointer equality is checked first.
            fn cmp(&self, other: &Self) -> Ordering {
                if Arc::ptr_eq(&self.0, &other.0) { Ordering::Equal } else { self.0.cmp(&other.0) }
            }
        }
        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> { Some(self.cmp(other)) }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { f.pad(&self.0) }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { fmt::Debug::fmt(&*self.0, f) }
        }
        impl std::str::FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<Self, IdError> { Self::new(text) }
        }
        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str { &self.0 }
        }
        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str { &self.0 }
        }
        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(NameVisitor(Self::new))
            }
        }
    };
}

name!(
    /// A name for anything without its own name type, such as an output, an input or a matrix axis.
    Name, "name"
);
name!(
    /// The name of a project. Every entity key begins with one.
    ProjectName, "project name"
);
name!(
    /// The name of a pipeline, as given in its file.
    PipelineName, "pipeline name"
);
name!(
    /// The name of a pipeline stage.
    StageName, "stage name"
);
name!(
    /// The name of a node: a host that runs an agent.
    NodeName, "node name"
);
name!(
    /// The name of a registered model.
    ModelName, "model name"
);
name!(
    /// The name of a versioned dataset.
    DatasetName, "dataset name"
);
name!(
    /// The name of an alias: a movable pointer to a model version.
    AliasName, "alias"
);
name!(
    /// The name of a deployment: a served model.
    DeploymentName, "deployment name"
);

impl ProjectName {
    /// Returns the project that is used when none is specified.
    pub fn default_project() -> Self {
        Self("default".into())
    }
}

/// An entity's immutable unique ID, assigned when the command that creates it is proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Uid(pub ulid::Ulid);

impl Uid {
    /// Parses a 26-character ULID.
    pub fn parse(text: &str) -> Option<Self> {
        ulid::Ulid::from_string(text).ok().map(Self)
    }

    /// Returns the ULID's timestamp, in milliseconds since the Unix epoch.
    pub fn timestamp_ms(self) -> u64 {
        self.0.timestamp_ms()
    }
}

impl fmt::Display for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a8_lookalike_and_path_traversal_names_are_rejected() {
        let long = "x".repeat(64);
        for bad in [
            "",
            ".",
            "..",
            "a/b",
            "A",
            "a\u{202e}b",
            "é",
            "-a",
            "a-",
            "a..b",
            "a\0",
            "ａ",
            "a\u{200b}",
            &long,
        ] {
            assert!(Name::new(bad).is_err(), "{bad:?} was accepted");
        }
        for good in ["a", "train", "lr-1e.3", "x_1", &"x".repeat(63)] {
            assert!(Name::new(good).is_ok(), "{good:?} was refused");
        }
    }

    #[test]
    fn invalid_name_error_escapes_control_characters() {
        let text = Name::new("a\u{1b}[31m").unwrap_err().to_string();
        assert!(!text.contains('\u{1b}'), "{text}");
    }
}
