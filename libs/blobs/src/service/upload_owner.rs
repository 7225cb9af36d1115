//! Tells for whom a request uploads.

use runyard_transport::{ClientIdentity, ConnectInfo};
use runyard_types::{AttemptKey, ProjectName};
use tonic::Extensions;
use tonic::metadata::MetadataMap;

use crate::store::UploadOwner;

/// The header in which an agent names the attempt.
pub(crate) const ATTEMPT_HEADER: &str = "runyard-attempt";

pub(super) fn upload_owner(
    metadata: &MetadataMap,
    extensions: &Extensions,
    project: &ProjectName,
) -> UploadOwner {
    let Some(ConnectInfo { identity: ClientIdentity::Agent { .. }, .. }) = extensions.get() else {
        return UploadOwner::User;
    };
    let name = metadata.get(ATTEMPT_HEADER).and_then(|name| name.to_str().ok());
    let attempt = name.and_then(|name| AttemptKey::parse(project, name).ok());
    attempt.map_or(UploadOwner::AnyAttempt, UploadOwner::Attempt)
}
