//! The flags that name the operator's own certificate authority (CA).

use std::path::PathBuf;

/// Flags for using the operator's own CA.
#[derive(Debug, clap::Args)]
pub(crate) struct ExternalCaArgs {
    /// Use your own CA certificate (PEM) instead of generating one; append its chain if clients
    /// should receive it
    #[arg(long, value_name = "FILE", requires = "ca_key")]
    ca_cert: Option<PathBuf>,
    /// The CA's private key (PEM, PKCS #8), readable only by you; each coordinator stores a copy
    #[arg(long, value_name = "FILE", requires = "ca_cert")]
    ca_key: Option<PathBuf>,
}

impl ExternalCaArgs {
    pub(crate) fn is_given(&self) -> bool {
        self.ca_cert.is_some()
    }

    /// Returns the certificate file and the key file.
    pub(crate) fn into_files(self) -> Option<(PathBuf, PathBuf)> {
        self.ca_cert.zip(self.ca_key)
    }
}
