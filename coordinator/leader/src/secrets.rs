//! Project secrets: validating and encrypting new values, and decrypting them for workers.

pub mod delivery;
pub mod store;
