//! The faults of a node that an agent looks for after a worker has failed.

use crate::FrozenText;

/// A fault that an agent has observed on its node. It travels as the start of an outcome's reason, so
/// coordinators of every release store and show it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeFault {
    /// The disk was full, and not mainly because of the worker's own files.
    DiskFull,
    /// The engine starts no container, whatever the image.
    ContainerEngine,
}

impl NodeFault {
    fn prefix(self) -> FrozenText {
        match self {
            Self::DiskFull => FrozenText::NodeDiskFull,
            Self::ContainerEngine => FrozenText::NodeEngineBroken,
        }
    }

    /// Returns a reason that names this fault, followed by `details`.
    pub fn reason(self, details: &str) -> String {
        format!("{}{details}", self.prefix())
    }

    /// Returns the fault that a [reason](Self::reason) names.
    pub fn from_reason(reason: &str) -> Option<Self> {
        let faults = [Self::DiskFull, Self::ContainerEngine];
        faults.into_iter().find(|fault| fault.prefix().is_in(reason))
    }
}
