//! The node's local stores of data that workers reuse. [`crate::cache`] limits their size.

use std::sync::Arc;

use runyard_blobs::BlobCache;
use runyard_runtime::environment::EnvironmentCache;

use crate::containers::{ContainerManager, ImageTracker};
use crate::input_sharing::InputSharing;

/// Cached files, Python environments and container images.
#[derive(Debug)]
pub(crate) struct LocalStores {
    /// Code, inputs and models, by content.
    pub(crate) files: Arc<BlobCache>,
    /// How workers use large inputs in `files` without copying them.
    pub(crate) input_sharing: Arc<InputSharing>,
    pub(crate) environments: EnvironmentCache,
    /// The container engine, which stores the images.
    pub(crate) containers: Arc<ContainerManager>,
    /// Which images stages have used, and when.
    pub(crate) images: Arc<ImageTracker>,
}
