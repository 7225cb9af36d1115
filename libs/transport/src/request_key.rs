//! Idempotency keys, which make a retried request take effect only once.
//!
//! When a response is lost, the client cannot know whether the change was made. It retries with the
//! same key. The cluster records the outcome under that key and returns the same response as the
//! first time.

use std::fmt;
use std::path::Path;

use runyard_types::Digest;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::{SecretFileError, read_secret, write_secret};

/// The metadata header that carries the key, as 64 hexadecimal digits.
const HEADER: &str = "runyard-key";

/// An idempotency key: 32 random bytes known only to the sender of one request. `Debug` does not
/// print them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RequestKey([u8; 32]);

impl fmt::Debug for RequestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CallKey(..)")
    }
}

impl RequestKey {
    /// Generates a key for a new request.
    pub fn generate() -> Self {
        Self(rand::random())
    }

    /// Loads the key at `path`, or generates one and saves it there. Use this for a request that
    /// another process may have to retry.
    pub fn load_or_generate(path: &Path) -> Result<Self, SecretFileError> {
        if path.try_exists()?
            && let Some(key) = Self::parse(read_secret(path)?.trim())
        {
            return Ok(key);
        }

        let key = Self::generate();
        write_secret(path, &hex::encode(key.0))?;
        Ok(key)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text, &mut bytes).ok()?;
        Some(Self(bytes))
    }

    /// Adds the key to a request's metadata.
    pub fn add_to_metadata(&self, metadata: &mut MetadataMap) {
        let digits = hex::encode(self.0);
        let mut value = MetadataValue::try_from(digits).expect("hexadecimal digits are ASCII");
        // Keeps the key out of logs and the HPACK compression table.
        value.set_sensitive(true);
        metadata.insert(HEADER, value);
    }

    /// Reads the key of an incoming request, if it has one. The key is scoped to the caller
    /// identified by `caller`.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the header is malformed.
    pub fn from_metadata(metadata: &MetadataMap, caller: &str) -> Result<Option<Self>, Status> {
        let Some(value) = metadata.get(HEADER) else { return Ok(None) };
        let client_key = value.to_str().ok().and_then(Self::parse).ok_or_else(|| {
            Status::invalid_argument(format!(
                "{HEADER} must be 64 hexadecimal digits; generate 32 new random bytes for each request"
            ))
        })?;

        let mut hasher = blake3::Hasher::new_derive_key("runyard v1 key of a call");
        hasher.update(&client_key.0).update(caller.as_bytes());
        Ok(Some(Self(*hasher.finalize().as_bytes())))
    }

    /// Returns the digest under which the cluster records the request. It does not reveal the key.
    pub fn digest(&self) -> Digest {
        Digest::of(&self.0)
    }

    /// Derives the random parts of a response from the key, so that they are the same on every
    /// retry.
    pub(crate) fn derive_bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        let mut hasher = blake3::Hasher::new_derive_key("runyard v1 answer to a call");
        hasher.update(&self.0).finalize_xof().fill(&mut bytes);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f17_request_key_is_stable_across_retries_and_scoped_to_the_user() {
        let key = RequestKey::generate();
        let mut call = MetadataMap::new();
        assert_eq!(RequestKey::from_metadata(&call, "ada").expect("none is fine"), None);
        key.add_to_metadata(&mut call);
        let of = |whose: &str| {
            RequestKey::from_metadata(&call, whose).expect("well formed").expect("a key")
        };
        assert_eq!(of("ada").digest(), of("ada").digest());
        assert_ne!(of("ada").digest(), of("bob").digest());
        assert!(!format!("{call:?} {key:?}").contains(&hex::encode(key.0)));
        for bad in ["", "1", &"g".repeat(64), &"0".repeat(66)] {
            call.insert(HEADER, bad.parse().expect("a value"));
            let refused = RequestKey::from_metadata(&call, "ada").expect_err(bad);
            assert_eq!(refused.code(), tonic::Code::InvalidArgument);
        }
    }

    #[test]
    fn persisted_request_key_is_reused_by_the_next_process() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("key");
        let key = RequestKey::load_or_generate(&path).expect("kept");
        assert_eq!(RequestKey::load_or_generate(&path).expect("read"), key);
        fs_err::write(&path, "cut").expect("written");
        assert_ne!(RequestKey::load_or_generate(&path).expect("another"), key);
    }
}
