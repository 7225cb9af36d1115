//! Prepares what the state's release policy needs to know, but cannot read from the blob store.

mod datasets_mentions;
mod named_files;
mod promotion;
mod registry_mentions;
mod snapshots;
mod sources;

pub use datasets_mentions::mentions_datasets_library;
pub use promotion::gate_promotion;
pub use registry_mentions::mentions_registry;
pub use snapshots::{CodeSnapshots, NoSnapshots, SnapshotReader};
pub use sources::{changed_servers, deploy_sources, gate_sources};
