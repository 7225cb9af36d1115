//! The status with which the blob service refuses requests while its chunk index is being rebuilt.

use tonic::Status;
use tonic::metadata::MetadataValue;

const HEADER: &str = "runyard-index-rebuilding";

pub(crate) fn rebuild_status(message: String) -> Status {
    let mut status = Status::unavailable(message);
    status.metadata_mut().insert(HEADER, MetadataValue::from_static("1"));
    status
}

pub(crate) fn is_rebuild_status(status: &Status) -> bool {
    status.metadata().contains_key(HEADER)
}
