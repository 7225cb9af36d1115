//! Tests the blob store, and a cluster that uses it, while a real S3 server fails or hangs.

mod hung_bucket;
mod library;
