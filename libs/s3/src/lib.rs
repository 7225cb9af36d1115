//! Connects to S3-compatible object stores.
//!
//! No error, and no `Debug` output, contains a credential or a signature. The cloud's metadata
//! service is asked for credentials only if [`METADATA_SERVICE_VAR`] is set.

mod bucket_options;
mod client;
mod error;
mod http_clients;
mod location;
mod settings;
#[cfg(test)]
mod tests;
mod upload_url;
pub mod xml;

pub use client::{S3Client, connect};
pub use error::{S3Error, S3ErrorKind};
pub use http_clients::{HttpClients, describe_http_error, is_loopback};
pub use location::S3Location;
pub use settings::{METADATA_SERVICE_VAR, S3Settings};
