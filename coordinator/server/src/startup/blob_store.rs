//! Chooses, checks and opens the blob store at startup. Everything here blocks.

use std::path::Path;

use runyard_blobs::store::{BlobLocation, StoreFiles, WriteBan};
use runyard_blobs::{BlobStore, StoreError};
use runyard_datadir::blob_dir::{
    parse_location, recorded_location, references_blobs, startup_location,
};
use runyard_datadir::directory::{self, ServerIdentity};
use runyard_datadir::error::InitError;
use runyard_datadir::restored::is_rehearsal;
use runyard_datadir::shared_blob_dir::{SharedDirSetup, connect};
use runyard_datadir::store_marker::read_migration_number;
use runyard_state::State;

use super::ServerError;
use crate::config::ServerConfig;

/// The data directory's subdirectory for the chunk index, and for a bucket's partial uploads and caches.
const SCRATCH_DIR: &str = "blob-cache";

/// Returns the shared store to start with, or `None` if the coordinator has its own.
pub(super) fn shared_location(config: &ServerConfig) -> Result<Option<BlobLocation>, ServerError> {
    let flag = config.blobs.as_deref().map(|path| parse_location(path).map_err(store_error(path)));
    Ok(startup_location(&config.dir, flag.transpose()?)?)
}

/// Opens the shared store, or else the coordinator's own. Also returns the sequence number of the
/// blob migration (`runyard cluster move-blobs`) that filled it.
pub(super) fn open(
    data_dir: &Path,
    identity: &ServerIdentity,
    shared: Option<BlobLocation>,
    state: &State,
    is_sole_member: bool,
) -> Result<(BlobStore, u64), ServerError> {
    let setup = SharedDirSetup {
        data_dir,
        cluster_id: &identity.cluster_id,
        is_sole_member,
        state_references_blobs: references_blobs(state),
        migration_number: state.blob_move.number,
    };
    if is_rehearsal(data_dir)? {
        return Ok((open_for_rehearsal(&setup, shared)?, setup.migration_number));
    }

    let Some(location) = shared else {
        let local_dir = directory::local_blob_dir(data_dir);
        setup.check_local_blob_dir(&local_dir)?;
        return Ok((
            BlobStore::open_standalone(&local_dir, &data_dir.join(SCRATCH_DIR))
                .map_err(store_error(&local_dir))?,
            setup.migration_number,
        ));
    };

    let is_new_cluster = state.events.is_empty() && state.tokens.is_empty();
    let is_bucket = location.folder().is_none();
    if is_bucket
        && !state.version_supports_buckets_and_blob_moves()
        && !is_new_cluster
        && recorded_location(data_dir)?.as_ref() != Some(&location)
    {
        return Err(ServerError::BucketBeforeRaise { location: location.to_string() });
    }

    let may_be_release_0_2 = !state.version_answers_roll_calls();
    setup.check_may_take_over(&location, may_be_release_0_2)?;
    let files = connect(&location)?;
    setup.adopt_store(&files)?;

    let opened = read_migration_number(&files).and_then(|number| {
        Ok((BlobStore::open_at(files, identity.peer, &data_dir.join(SCRATCH_DIR))?, number))
    });
    opened.map_err(store_error(location.to_string().as_ref()))
}

/// Opens the shared store, or else the coordinator's own, so that nothing can write to it.
fn open_for_rehearsal(
    setup: &SharedDirSetup<'_>,
    shared: Option<BlobLocation>,
) -> Result<BlobStore, ServerError> {
    let files = match &shared {
        Some(location) => StoreFiles::from_environment(location)
            .map_err(store_error(location.to_string().as_ref()))?,
        None => {
            let local_dir = directory::local_blob_dir(setup.data_dir);
            setup.check_local_blob_dir(&local_dir)?;
            fs_err::create_dir_all(&local_dir).map_err(InitError::io(&local_dir))?;
            StoreFiles::folder(local_dir)
        }
    };

    files.ban_writes(WriteBan::Rehearsal);
    if shared.is_some() {
        setup.adopt_for_reading(&files)?;
    }
    let location = files.location().to_string();
    BlobStore::open_read_only_with(files, Some(&setup.data_dir.join(SCRATCH_DIR)))
        .map_err(store_error(location.as_ref()))
}

fn store_error(dir: &Path) -> impl FnOnce(StoreError) -> ServerError + use<> {
    let dir = dir.to_owned();
    move |source| ServerError::Store { dir, source: Box::new(source) }
}
