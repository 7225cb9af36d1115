//! Encryption at rest: the cluster's data encryption key (the "sealing key") and the project secrets that it protects.
//!
//! This crate does no file or network I/O.

mod client_secret;
mod reencrypt;
mod sealing_key;
mod secrets;

pub use client_secret::{decrypt_client_secret, encrypt_client_secret, reencrypted_client_secret};
pub use reencrypt::{reencrypt_ca_bundle, reencrypt_state};
pub use sealing_key::{EncryptionKey, EncryptionKeyError};
pub use secrets::{
    EncryptError, Nonce, decrypt_secret, encrypt_secret, encrypt_secret_with_nonce, generate_nonce,
};
