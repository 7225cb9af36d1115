//! Where a blob store is: in a directory, or below a prefix of an S3 bucket.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use runyard_s3::S3Location;

use super::StoreError;

/// The place of a blob store, written as a path or as `s3://BUCKET/PREFIX`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlobLocation {
    Folder(PathBuf),
    S3(S3Location),
}

impl BlobLocation {
    /// Returns the directory, unless the store is in a bucket.
    pub fn folder(&self) -> Option<&Path> {
        match self {
            Self::Folder(dir) => Some(dir),
            Self::S3(_) => None,
        }
    }

    /// Returns the path or URL of the store's file `name`, for messages.
    pub(super) fn display_path(&self, name: &str) -> PathBuf {
        let root = self.folder().map_or_else(|| self.to_string().into(), Path::to_owned);
        if name.is_empty() { root } else { root.join(name) }
    }
}

impl FromStr for BlobLocation {
    type Err = StoreError;

    fn from_str(text: &str) -> Result<Self, StoreError> {
        let invalid = |reason: String| Err(StoreError::InvalidLocation(reason));
        // A mistyped or unsupported URL must not become a local directory.
        let scheme = text.split_once(":/").map(|(scheme, _)| scheme);
        match scheme.filter(|scheme| scheme.chars().all(|c| c.is_ascii_alphanumeric() || c == '+'))
        {
            Some("s3") => Ok(Self::S3(text.parse()?)),
            Some(scheme) => invalid(format!("`{scheme}:` is not supported")),
            None if text.is_empty() => invalid("it is empty".to_owned()),
            None => Ok(Self::Folder(text.into())),
        }
    }
}

impl fmt::Display for BlobLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(dir) => dir.display().fmt(f),
            Self::S3(location) => location.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_round_trip_and_other_urls_are_not_directories() {
        for (text, is_folder) in [("/mnt/a:/b", true), ("blobs", true), ("s3://bucket/a/b", false)]
        {
            let location: BlobLocation = text.parse().expect(text);
            assert_eq!(
                (location.to_string().as_str(), location.folder().is_some()),
                (text, is_folder)
            );
        }
        for text in ["", "gs://bucket", "S3://bucket", "s3:/bucket", "s3://", "https://host/b"] {
            assert!(text.parse::<BlobLocation>().is_err(), "{text}");
        }
    }
}
