//! Loads a snapshot of a project's tracking data from its tree in the blob store, and saves its
//! changes. A table's records are stored in numbered pages.
//!
//! A *document* is a named JSON value, such as a registered model's details.

use std::sync::Arc;

use runyard_blobs::tree::TreeItem;
use runyard_types::Digest;
use serde::{Deserialize, Serialize};

use super::TrackingSnapshot;
use super::table::RecordTable;
use crate::entity::Experiment;
use crate::error::TrackingError;
use crate::storage::{ProjectBlobs, TreeEditor, TreePath, compress_record, decompress_record};

/// The version of the tree's layout and of its files.
const FORMAT: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
struct TreeHeader {
    format: u32,
    last_experiment_id: u64,
}

fn header_path() -> TreePath {
    TreePath::default().join("header")
}

impl TrackingSnapshot {
    /// Reads all metadata of the tree at `root`. Blocks.
    pub(crate) fn load(
        blobs: &ProjectBlobs,
        root: Option<Digest>,
        memory_bytes_max: u64,
    ) -> Result<Self, TrackingError> {
        let mut data = root.map_or_else(|| Ok(Self::default()), |root| Self::read(blobs, root))?;
        data.memory_bytes_max = memory_bytes_max;
        if data.experiments.get(Experiment::DEFAULT_ID).is_none() {
            let (created_ms, page) = (0, 0);
            let default_experiment =
                Experiment::new(Experiment::DEFAULT_ID.into(), "Default".into(), created_ms);
            data.experiments.insert(page, Arc::new(default_experiment));
        }

        let loaded_data = data.clone();
        for experiment in loaded_data.experiments() {
            data.experiments_by_name.insert_mut(experiment.name.clone(), Arc::clone(experiment));
        }
        loaded_data.runs().for_each(|run| data.index_run(run));
        Ok(data)
    }

    fn read(blobs: &ProjectBlobs, root: Digest) -> Result<Self, TrackingError> {
        let Some(TreeItem::File(header)) = blobs.find(Some(root), &header_path())? else {
            return Err(TrackingError::damaged("it has no header"));
        };
        let header: TreeHeader = decompress_record(&blobs.read_file(header)?)?;
        if header.format != FORMAT {
            return Err(TrackingError::Internal(format!(
                "the tracking data has format {}; upgrade runyard to the version that wrote it",
                header.format
            )));
        }

        Ok(Self {
            root: Some(root),
            last_experiment_id: header.last_experiment_id,
            experiments: RecordTable::load(blobs, root)?,
            runs: RecordTable::load(blobs, root)?,
            models: RecordTable::load(blobs, root)?,
            documents: RecordTable::load(blobs, root)?,
            ..Self::default()
        })
    }

    /// Writes the changes to `tree`, stores that, and takes its root. Blocks.
    pub(crate) fn save(&mut self, mut tree: TreeEditor) -> Result<(), TrackingError> {
        let tables_changed = [
            self.experiments.save(&mut tree)?,
            self.runs.save(&mut tree)?,
            self.models.save(&mut tree)?,
            self.documents.save(&mut tree)?,
        ];
        if tables_changed.contains(&true) {
            let header = TreeHeader { format: FORMAT, last_experiment_id: self.last_experiment_id };
            tree.put_bytes(&header_path(), compress_record(&header)?)?;
        }

        self.root = tree.store()?;
        Ok(())
    }
}
