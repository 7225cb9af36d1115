//! A bucket and a prefix in it.

use std::fmt;
use std::str::FromStr;

use crate::error::{S3Error, S3ErrorKind};

/// A folder in a bucket, written `s3://bucket/prefix`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct S3Location {
    pub bucket: String,
    /// Has no leading or trailing slash. Empty for the whole bucket.
    pub prefix: String,
}

impl S3Location {
    /// Returns the key of `name` below the prefix.
    pub fn key(&self, name: &str) -> String {
        match (self.prefix.as_str(), name) {
            ("", key) | (key, "") => key.to_owned(),
            (prefix, name) => format!("{prefix}/{name}"),
        }
    }
}

/// Accepts the older AWS rules too, which allowed capitals and underscores.
pub(crate) fn is_bucket_name(name: &str) -> bool {
    name.len() <= 255
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

impl FromStr for S3Location {
    type Err = S3Error;

    fn from_str(text: &str) -> Result<Self, S3Error> {
        // The text is not repeated, because a mistaken URL can hold a password.
        let invalid = |cause: &str| {
            S3Error::new(
                S3ErrorKind::InvalidSettings,
                format!("invalid S3 location: {cause}"),
                "write it as s3://BUCKET/PREFIX, and set AWS_ENDPOINT_URL for a server other than AWS",
            )
        };

        let rest = text.strip_prefix("s3://").ok_or_else(|| invalid("it must start with s3://"))?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if !is_bucket_name(bucket) {
            return Err(invalid("a bucket name has only letters, digits, `.`, `-` and `_`"));
        }
        if !prefix.is_empty() {
            let mut parts = prefix.strip_suffix('/').unwrap_or(prefix).split('/');
            if parts.any(|part| matches!(part, "" | "." | "..")) {
                return Err(invalid("the prefix has an empty, `.` or `..` part"));
            }
            if prefix.contains(|c: char| c.is_control() || c == '?') {
                return Err(invalid("the prefix has a `?` or a control character"));
            }
        }

        Ok(Self { bucket: bucket.to_owned(), prefix: prefix.trim_end_matches('/').to_owned() })
    }
}

impl fmt::Display for S3Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.prefix.is_empty() { "" } else { "/" };
        write!(f, "s3://{}{slash}{}", self.bucket, self.prefix)
    }
}
