//! Read access to the code snapshots of runs.

use runyard_blobs::RelPath;
use runyard_blobs::store::BlobStore;
use runyard_pipeline::named_files::SOURCE_BYTES_MAX;
use runyard_proto::v1::CodeFile;
use runyard_types::{Digest, ProjectName};

use crate::content_key;

/// Read access to code snapshots.
pub trait CodeSnapshots {
    /// Lists a snapshot's files. `None` if it cannot be read.
    fn listing(&self, project: &ProjectName, root: Digest) -> Option<Vec<CodeFile>>;
    /// Returns a function that reads the snapshot's small text files by path.
    fn reader<'a>(&'a self, project: &'a ProjectName, root: Digest) -> SnapshotReader<'a>;
}

/// Returns the text of a snapshot's file, or `None` if it is too large.
pub type SnapshotReader<'a> = Box<dyn Fn(&str) -> Option<String> + 'a>;

/// Stands in for the store where no snapshot can be read.
#[derive(Debug, Clone, Copy)]
pub struct NoSnapshots;

impl CodeSnapshots for NoSnapshots {
    fn listing(&self, _: &ProjectName, _: Digest) -> Option<Vec<CodeFile>> {
        None
    }

    fn reader<'a>(&'a self, _: &'a ProjectName, _: Digest) -> SnapshotReader<'a> {
        Box::new(|_| None)
    }
}

impl CodeSnapshots for BlobStore {
    fn listing(&self, project: &ProjectName, root: Digest) -> Option<Vec<CodeFile>> {
        content_key::list_snapshot_files(self, project, root).ok()
    }

    fn reader<'a>(&'a self, project: &'a ProjectName, root: Digest) -> SnapshotReader<'a> {
        let tree = self.tree(project, root).ok();
        Box::new(move |path| {
            let source = self.chunk_source(project);
            let path = RelPath::parse(path).ok()?;
            let bytes = tree.as_ref()?.read(&source, &path, SOURCE_BYTES_MAX).ok()??;
            // A script in a legacy encoding still has its imports in ASCII.
            Some(String::from_utf8_lossy(&bytes).into_owned())
        })
    }
}
