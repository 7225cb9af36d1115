//! A coordinator's identity and keys: the cluster's certificate authorities, the current encryption key, and certificate expiry.

pub mod authority;
pub mod error;
pub mod expiry;
pub mod identity;
pub mod keyring;
pub mod own_certificates;
