//! Compares the files and tables of two dataset versions, for the CLI and the web UI.
//!
//! Invariant: the caller fetches and parses the files, and every table that is not read has a note that
//! says why. Pairs are `[old, new]`.

mod changes;
mod report;
mod tables;

pub use changes::{
    ChangeKind, FileChange, ListedFile, VersionListing, are_removals_moves, changes,
};
pub use report::{DatasetDiff, column_cells};
pub use tables::{DiffBuilder, FileGroup};
