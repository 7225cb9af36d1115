//! The operations on a project's tracking data.

mod artifacts;
mod documents;
mod experiments;
mod logging;
mod models;
mod purge;
mod runs;
mod store;
mod upload;

pub use artifacts::{ArtifactDownload, ArtifactEntry, ArtifactOwner};
pub use logging::RunBatch;
pub use models::NewLoggedModel;
pub use runs::{NewRun, RunUpdate};
pub use store::{ProjectTracking, TrackingStore};
pub use upload::ArtifactUpload;
