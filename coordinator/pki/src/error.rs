//! Errors of loading a certificate authority or the encryption key.

use runyard_datadir::error::InitError;

/// The reason why this coordinator cannot load the cluster's CAs or encryption key.
#[derive(Debug, thiserror::Error)]
pub enum CaSetError {
    #[error(
        "the key of the group's certificate authority does not open with the `sealing.key` of this coordinator; copy that of another one, or put another coordinator in its place"
    )]
    Sealed,
    #[error(
        "the `sealing.key` of this coordinator does not lead to the one that the group has now: it is not the group's, or too many came after it; copy that of another one and start this one again, or put another coordinator in its place"
    )]
    OtherKey,
    #[error(transparent)]
    Kept(#[from] InitError),
}
