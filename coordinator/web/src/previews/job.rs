//! The messages between the coordinator and a preview's child process, and the child's limits.
//!
//! Each message is a little-endian `u32` length and that many bytes. The coordinator sends the job,
//! and then answers each [`ChildMessage::Chunk`] with the chunk's data.

use std::time::Duration;

use runyard_blobs::tree::TreeError;
use runyard_support::error_chain;
use runyard_types::Digest;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::dataset_diff::DatasetDiffJob;
use super::gate_diff::GateDiffJob;

/// Maximum size of the JSON that a child returns.
pub(super) const ANSWER_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum PreviewJob {
    Table(TableJob),
    GateDiff(Box<GateDiffJob>),
    DatasetDiff(DatasetDiffJob),
}

/// A table's path, and the fields of its `ContentRef`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TableJob {
    pub(super) path: String,
    pub(super) size: u64,
    /// The levels of chunk lists between `id` and the file's data.
    #[serde(rename = "depth")]
    pub(super) list_levels: u8,
    pub(super) id: Digest,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ChildMessage {
    /// Asks for a chunk of the project.
    Chunk(Digest),
    /// The response as JSON, or why there is none.
    Done(Result<String, String>),
}

/// Why a child has no answer, in words for the user.
#[derive(Debug)]
pub(super) struct PreviewFailure(pub(super) String);

impl From<TreeError> for PreviewFailure {
    fn from(error: TreeError) -> Self {
        Self(error_chain(&error))
    }
}

impl From<PreviewFailure> for Box<dyn std::error::Error + Send + Sync> {
    fn from(failure: PreviewFailure) -> Self {
        failure.0.into()
    }
}

/// The limits on one kind of job.
#[derive(Debug)]
pub(super) struct PreviewLimits {
    /// One permit for each child that may run at once.
    pub(super) child_permits: Semaphore,
    /// The limit on address space, which includes the binary.
    pub(super) memory_bytes: u64,
    /// How much the child may read from the store.
    pub(super) read_bytes_max: u64,
    pub(super) time: Duration,
    /// What to do if a limit is exceeded.
    pub(super) remedy: &'static str,
}

static TABLE_LIMITS: PreviewLimits = PreviewLimits {
    child_permits: Semaphore::const_new(2),
    memory_bytes: 1 << 30,
    read_bytes_max: 256 << 20,
    time: Duration::from_secs(20),
    remedy: "download the file instead",
};

/// Enough for the results of two models, at the size that a gate accepts.
static GATE_DIFF_LIMITS: PreviewLimits = PreviewLimits {
    child_permits: Semaphore::const_new(1),
    memory_bytes: 4 << 30,
    read_bytes_max: 640 << 20,
    time: Duration::from_secs(120),
    remedy: "use `runyard gate diff`, which runs on your own machine",
};

/// Enough for the largest manifest of an in-place version.
static DATASET_DIFF_LIMITS: PreviewLimits = PreviewLimits {
    child_permits: Semaphore::const_new(1),
    memory_bytes: 4 << 30,
    read_bytes_max: 640 << 20,
    time: Duration::from_secs(120),
    remedy: "use `runyard datasets diff`, which runs on your own machine",
};

impl PreviewJob {
    pub(super) fn limits(&self) -> &'static PreviewLimits {
        match self {
            Self::Table(_) => &TABLE_LIMITS,
            Self::GateDiff(_) => &GATE_DIFF_LIMITS,
            Self::DatasetDiff(_) => &DATASET_DIFF_LIMITS,
        }
    }
}
