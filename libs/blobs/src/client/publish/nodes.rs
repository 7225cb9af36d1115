//! Publishes a tree that was put together from files which the store already has.

use runyard_transport::task::blocking;
use tokio::sync::mpsc;

use super::{ProgressMeter, TransferError, TreeNodes, Uploader, pack_for_upload};
use crate::tree::BuiltTree;

impl Uploader {
    /// Uploads the directory nodes and chunk lists of `tree` that the store lacks, and no file data.
    pub async fn publish_nodes(&self, tree: &BuiltTree) -> Result<(), TransferError> {
        let meter =
            ProgressMeter::new(/* files */ 0, /* bytes */ 0, /* on_progress */ None);
        let (chunks_tx, chunks_rx) = mpsc::channel(8);
        let (missing_tx, missing_rx) = mpsc::channel(4);
        let (units_tx, units_rx) = mpsc::channel(2);
        let nodes = TreeNodes::default();

        let listing = async move {
            for batch in tree.chunks.chunks(64) {
                chunks_tx.send(batch.to_vec()).await.map_err(|_| TransferError::Aborted)?;
            }
            Ok::<(), TransferError>(())
        };
        let filtering = self.filter_missing(chunks_rx, missing_tx, &nodes);
        let packing = async { blocking(move || pack_for_upload(missing_rx, &units_tx)).await? };
        let sending = self.upload_units(units_rx, &meter);
        futures::try_join!(listing, filtering, packing, sending).map(drop)
    }
}
