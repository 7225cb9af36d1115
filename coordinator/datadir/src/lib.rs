//! A coordinator's data directory: how it is created, and the files in it that are not the Raft log, blobs or the read model.

pub mod address_book;
pub mod blob_dir;
pub mod directory;
pub mod error;
pub mod init;
pub mod restored;
pub mod shared_blob_dir;
pub mod store_marker;
