//! The command that records the files that a worker leaves for its user.

use runyard_types::{NodeName, WorkerKey};
use serde::{Deserialize, Serialize};

use crate::entity::KeptFiles;

/// Records that a node will upload the files of an ended worker, or that it has done so.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepFiles {
    pub node: NodeName,
    pub worker: WorkerKey,
    pub step: KeepStep,
}

/// The progress of the upload of a worker's kept files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeepStep {
    /// The upload is to come. This precedes the worker's result in the same entry, and keeps its run
    /// out of the archive.
    Announced,
    /// The upload has ended. All chunks of these trees have been verified to be in the blob store.
    Stored(Vec<KeptFiles>),
}
