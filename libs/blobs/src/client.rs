//! The blob client: uploads files and downloads trees.

mod chunk_batch;
mod direct;
mod download;
mod download_lane;
mod fetch_counter;
mod local_fast_path;
mod pack_codec;
mod packer;
mod publish;
mod reader;
mod remote;
mod retry;
mod shared_tree;

pub use direct::DirectRoute;
pub use download::{Downloader, FetchedTree};
pub use fetch_counter::{FetchCounter, FetchCounts};
pub use publish::{MeasuredFile, MeasuredTree, PublishedTree, Uploader};
pub use remote::RemoteStore;
pub use retry::TransferRetryPolicy;
pub use shared_tree::{ReuseScope, SharedTree};

pub use crate::cache::LARGE_TREE_BYTES_MIN;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use runyard_transport::task::BlockingError;
use runyard_types::Digest;

use crate::cache::CacheError;
use crate::files::FileError;
use crate::rebuild_status::is_rebuild_status;
use crate::tree::TreeError;

/// An error from an upload or download.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// The server rejected the request or could not be reached before the timeout.
    #[error("cannot {operation}: {}", source.message())]
    Remote {
        operation: &'static str,
        #[source]
        source: tonic::Status,
    },
    /// A local file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The local cache failed.
    #[error(transparent)]
    Cache(#[from] CacheError),
    /// The tree is malformed or too large.
    #[error(transparent)]
    Tree(#[from] TreeError),
    /// A chunk arrived corrupt, and again on retry.
    #[error("chunk {chunk} of `{path}` was corrupt in two downloads; publish its source again")]
    Corrupt { chunk: Digest, path: String },
    /// The response does not match the request.
    #[error("the blob service sent an out-of-order response")]
    Protocol,
    /// A file is growing faster than it can be read.
    #[error("`{0}` grew while being read; publish it once it is fully written")]
    Growing(String),
    /// Another local failure, such as being unable to allocate memory for compression.
    #[error("cannot {operation}")]
    Io {
        operation: &'static str,
        #[source]
        source: std::io::Error,
    },
    /// Another part of the transfer failed; that part's error is the one reported.
    #[error("the transfer was aborted")]
    Aborted,
}

impl TransferError {
    /// Returns whether the coordinator is rebuilding its chunk index, which takes longer the more it stores.
    pub fn is_index_rebuilding(&self) -> bool {
        matches!(self, Self::Remote { source, .. } if is_rebuild_status(source))
    }
}

impl From<BlockingError> for TransferError {
    /// Continues a panic in the caller. A runtime that shuts down must give an error, because a
    /// transfer may run in a `block_on`, which the runtime waits for instead of dropping it.
    fn from(error: BlockingError) -> Self {
        match error.0.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Self::Aborted,
        }
    }
}

/// Progress of a transfer. The counters never decrease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TransferProgress {
    pub files: u64,
    pub files_total: u64,
    pub bytes: u64,
    pub bytes_total: u64,
    /// Bytes sent to or received from the store.
    pub wire_bytes: u64,
}

/// Receives progress updates. It is called frequently and from any thread, so it must not block.
pub type ProgressCallback = Arc<dyn Fn(TransferProgress) + Send + Sync>;

/// The atomic counters behind [`TransferProgress`].
#[derive(Default)]
pub(crate) struct ProgressMeter {
    files: AtomicU64,
    bytes: AtomicU64,
    wire_bytes: AtomicU64,
    files_total: u64,
    bytes_total: u64,
    on_progress: Option<ProgressCallback>,
}

impl std::fmt::Debug for ProgressMeter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.progress().fmt(f)
    }
}

impl ProgressMeter {
    pub(crate) fn new(
        files_total: u64,
        bytes_total: u64,
        on_progress: Option<ProgressCallback>,
    ) -> Arc<Self> {
        Arc::new(Self { files_total, bytes_total, on_progress, ..Self::default() })
    }

    pub(crate) fn add(&self, files: u64, bytes: u64, wire_bytes: u64) {
        self.files.fetch_add(files, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.wire_bytes.fetch_add(wire_bytes, Ordering::Relaxed);
        if let Some(on_progress) = &self.on_progress {
            on_progress(self.progress());
        }
    }

    pub(crate) fn progress(&self) -> TransferProgress {
        TransferProgress {
            files: self.files.load(Ordering::Relaxed),
            files_total: self.files_total,
            bytes: self.bytes.load(Ordering::Relaxed),
            bytes_total: self.bytes_total,
            wire_bytes: self.wire_bytes.load(Ordering::Relaxed),
        }
    }
}
