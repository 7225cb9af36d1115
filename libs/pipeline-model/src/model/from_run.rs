//! The ad hoc run whose result a stage takes until something changes.

use runyard_types::{Digest, RunName};
use serde::{Deserialize, Serialize};

/// A stage's `from-run:`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FromRun {
    pub run: RunName,
    /// The [`Self::packages_digest`] of the host's environment that the run used, if it used one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packages: Option<String>,
}

impl FromRun {
    /// Identifies a run's environment by its `python.version` and the digest of its list of packages. It
    /// covers the run's UID, because another cluster may have a run of that name with other packages.
    pub fn packages_digest(run_uid: &str, python_version: Option<&str>, list: Digest) -> String {
        Digest::of(format!("{run_uid} {} {list}", python_version.unwrap_or_default()).as_bytes())
            .short()
    }
}
