//! Builds packs from the chunks that the store lacks. Runs on a blocking thread.

use tokio::sync::mpsc;

use super::TransferError;
use crate::chunk::Chunk;
use crate::pack::{PACK_BYTES_TARGET, Pack, PackBuilder};

/// Uploads up to this total size are sent as loose chunks, which the server packs together with
/// those of other clients.
const LOOSE_BYTES: usize = 1 << 20;

/// The payload of one upload request.
#[derive(Debug)]
pub(super) enum UploadUnit {
    Pack(Pack),
    Loose(Vec<Chunk>),
}

/// Packs the received chunks and sends the results to `out`, until `chunks` closes.
pub(super) fn pack_for_upload(
    mut chunks: mpsc::Receiver<Vec<Chunk>>,
    out: &mpsc::Sender<UploadUnit>,
) -> Result<(), TransferError> {
    let io_error = |source| TransferError::Io { operation: "build a pack", source };
    let send = |unit| out.blocking_send(unit).map_err(|_| TransferError::Aborted);

    let mut builder = PackBuilder::new().map_err(io_error)?;
    let (mut loose, mut loose_bytes) = (Vec::new(), 0);
    while let Some(batch) = chunks.blocking_recv() {
        for chunk in batch {
            let did_fit = builder.push(&chunk);
            if !did_fit {
                send(UploadUnit::Pack(builder.finish()))?;
                builder.push(&chunk);
            }

            loose_bytes += chunk.data.len();
            if loose_bytes <= LOOSE_BYTES {
                loose.push(chunk);
            } else {
                loose = Vec::new();
            }

            if builder.stored_bytes() >= PACK_BYTES_TARGET {
                send(UploadUnit::Pack(builder.finish()))?;
            }
        }
    }

    if builder.is_empty() {
        Ok(())
    } else if loose_bytes <= LOOSE_BYTES {
        send(UploadUnit::Loose(loose))
    } else {
        send(UploadUnit::Pack(builder.finish()))
    }
}
