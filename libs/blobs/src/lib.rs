//! Content-addressed blob store: chunks, packs, trees, segments, upload and download.
//!
//! Invariant: data is identified by its digest and verified on every read; partially written data
//! is never visible; a tree holds content only.

mod blocks;
pub mod cache;
pub mod chunk;
pub mod client;
pub mod files;
pub mod manifest_chain;
pub mod pack;
mod rebuild_status;
pub mod segment;
pub mod service;
pub mod store;
pub mod tree;

#[cfg(test)]
mod testing;

pub use cache::BlobCache;
pub use chunk::{Chunk, ChunkRef};
pub use client::{
    Downloader, FetchedTree, MeasuredFile, MeasuredTree, PublishedTree, RemoteStore, TransferError,
    TransferProgress, Uploader,
};
pub use service::{BlobAccess, BlobAuthorizer, BlobService, BlobTraffic};
pub use store::{BlobStore, StoreError};
pub use tree::{FileEntry, RelPath, Tree, TreeFile, TreeLink, TreeListing};
