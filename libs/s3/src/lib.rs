//! Connects to S3-compatible object stores.
