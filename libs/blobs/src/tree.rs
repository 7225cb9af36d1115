//! Directory trees as Merkle trees of content only, so that equal content has equal digests.
//!
//! A tree holds names, the executable bit, sizes, data and links, but no timestamps or owners.
//! Every part of a tree is a chunk: directory nodes, the chunk lists of large files, and the file
//! data.

mod browse;
mod build;
mod chunk_lists;
mod completeness;
mod content;
mod link;
mod merge;
mod name;
mod node;
mod read;
mod retain;
mod shards;
mod size;
mod walk;

pub use browse::{ContentReader, TreeBrowser, TreeItem};
pub use build::{BuiltTree, TreeBuilder};
pub use chunk_lists::{ChunkBudget, ChunkSource, for_each_chunk_list};
pub use completeness::is_tree_complete;
pub(crate) use content::{ContentBuilder, REF_BYTES, decode_chunk_list, decode_refs, encode_refs};
pub use content::{ContentRef, LIST_ENTRIES_MAX};
pub use link::TreeLink;
pub use merge::{CountedTree, Overlay, merge, overlay};
pub use name::{NameError, RelPath, check_name};
pub use node::{DirEntry, DirEntryKind, decode_dir, encode_dir};
pub(crate) use node::{TreeNode, decode_large_dir, decode_node};
pub use read::{read_file, read_listing, read_tree};
pub use shards::{nest, split};
pub use size::TreeSize;
pub(crate) use walk::DIR_BYTES_MAX;
pub use walk::{FileEntry, Tree, TreeFile, TreeLimits, TreeListing, TreeWalk};

use runyard_types::Digest;

/// Formats a limit with its unit. Large numbers of bytes are also given in binary units.
pub(crate) fn describe_limit(limit: u64, unit: &str) -> String {
    match limit {
        _ if !unit.starts_with("bytes") || limit < 1 << 20 => format!("{limit} {unit}"),
        _ if limit < 1 << 40 => format!("{limit} {unit} ({} MiB)", limit >> 20),
        _ => format!("{limit} {unit} ({} TiB)", limit as f64 / (1_u64 << 40) as f64),
    }
}

/// Why a tree is malformed or not acceptable.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TreeError {
    /// A node is not canonically encoded.
    #[error("invalid tree node {node}: {reason}")]
    Malformed { node: Digest, reason: &'static str },
    /// A name in the tree is invalid or could escape its directory.
    #[error("the tree contains an invalid or unsafe name")]
    Name(#[from] NameError),
    /// The tree exceeds a limit.
    #[error("the tree exceeds the limit of {}", describe_limit(*.limit, .unit))]
    TooLarge { unit: &'static str, limit: u64 },
    /// Two entries have the same path.
    #[error("`{0}` appears twice, or is both a file and a directory")]
    Duplicate(String),
    /// A link's target is not a file or directory of the same tree.
    #[error("a link points to `{0}`, which is not a file or directory of the same tree")]
    DanglingLink(String),
    /// A tree cannot be split at its top level, because of this link.
    #[error("`{0}` is a link to a directory outside its shard; replace it with a copy")]
    LinkLeavesShard(String),
    /// Two trees being merged conflict at `path`. `first` and `second` are their positions in the
    /// input.
    #[error("trees {first} and {second} both contain `{path}`")]
    Clash { path: String, first: usize, second: usize },
}
