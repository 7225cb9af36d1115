//! Errors of loading a certificate authority or the encryption key.

use runyard_datadir::error::InitError;

/// The reason why this coordinator cannot load the cluster's CAs or encryption key.
#[derive(Debug, thiserror::Error)]
pub enum CaSetError {
    #[error(
        "cannot decrypt the private key of the cluster's CA with this coordinator's `sealing.key`; copy \
         that file from another coordinator, or replace this coordinator"
    )]
    CannotDecrypt,
    #[error(
        "cannot obtain the cluster's current sealing key from this coordinator's `sealing.key`: it belongs \
         to another cluster, or is too many rotations old; copy that file from another coordinator and \
         restart this one, or replace this coordinator"
    )]
    WrongKey,
    #[error(transparent)]
    DataDir(#[from] InitError),
}
