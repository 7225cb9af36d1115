//! The changes of one commit.

use runyard_blobs::store::CollectionGuard;

use super::PointBuffer;
use crate::error::TrackingError;
use crate::snapshot::TrackingSnapshot;
use crate::storage::{ProjectBlobs, TreeEditor, append_run_points};

/// The committed data with the changes of a group of writes. No reader sees it until it is committed.
///
/// If a write fails, only `data` is rolled back. A write must therefore change `tree` and add points
/// as its last step.
#[derive(Debug)]
pub(crate) struct CommitDraft {
    pub(crate) data: TrackingSnapshot,
    pub(crate) tree: TreeEditor,
    /// The metric values that this commit adds.
    points: PointBuffer,
    guards: Vec<CollectionGuard>,
}

impl CommitDraft {
    pub(super) fn new(blobs: &ProjectBlobs, data: TrackingSnapshot) -> Self {
        let tree = TreeEditor::new(blobs.clone(), data.root());
        Self { data, tree, points: PointBuffer::default(), guards: vec![blobs.collection_guard()] }
    }

    pub(crate) fn add_points(&mut self, points: PointBuffer) {
        points.apply_to(&mut self.data);
        self.points.merge(points);
    }

    /// Keeps garbage collection away from chunks that were stored before this commit began.
    pub(crate) fn keep_until_committed(&mut self, guard: CollectionGuard) {
        self.guards.push(guard);
    }

    /// Removes runs and logged models, with their files.
    pub(crate) fn remove(
        &mut self,
        runs: &[String],
        models: &[String],
    ) -> Result<(), TrackingError> {
        let run_dirs = runs.iter().map(|id| self.data.run_dir(id));
        let dirs = run_dirs.chain(models.iter().map(|id| self.data.model_dir(id)));
        let dirs = dirs.collect::<Result<Vec<_>, _>>()?;
        self.tree.remove(&dirs)?;

        runs.iter().for_each(|id| self.data.remove_run(id));
        models.iter().for_each(|id| self.data.remove_model(id));
        Ok(())
    }

    /// Stores the new tree. The guards protect its new chunks from garbage collection, and must
    /// outlast the proposal of its root. The previous root protects all its other chunks. Blocks.
    pub(super) fn store(self) -> Result<(TrackingSnapshot, Vec<CollectionGuard>), TrackingError> {
        let Self { mut data, mut tree, points, guards } = self;
        for (run_id, points) in points.runs {
            let Ok(dir) = data.run_dir(&run_id) else { continue };
            match append_run_points(&mut tree, dir, points) {
                // One damaged run must not block all commits of its project.
                Err(error @ TrackingError::Internal(_)) => {
                    tracing::error!(%run_id, %error, "dropped the points of a damaged MLflow run");
                }
                result => result?,
            }
        }

        data.save(tree)?;
        Ok((data, guards))
    }
}
