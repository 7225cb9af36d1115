//! What makes a call that is repeated one call.
//!
//! Where an answer is lost, its caller can't know whether the change was made. He asks again with the same key: the group
//! remembers under it what it did, and answers as it did the first time.

use std::fmt;
use std::path::Path;

use runyard_types::Digest;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::{SecretFileError, read_secret, write_secret};

/// The metadata key that it goes by, as 64 hexadecimal digits.
const HEADER: &str = "runyard-key";

/// 32 random bytes that only the caller of one call knows. They are not shown by `Debug`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RequestKey([u8; 32]);

impl fmt::Debug for RequestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CallKey(..)")
    }
}

impl RequestKey {
    /// One for a call that is about to be made.
    pub fn generate() -> Self {
        Self(rand::random())
    }

    /// The one that is kept at `path`, else a new one that is kept there from now on: for a call that another process may
    /// have to repeat.
    pub fn kept(path: &Path) -> Result<Self, SecretFileError> {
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

    /// Puts it into a call's metadata.
    pub fn write(&self, metadata: &mut MetadataMap) {
        let digits = hex::encode(self.0);
        let mut value = MetadataValue::try_from(digits).expect("hexadecimal digits are ASCII");
        // Keeps it out of logs and of the header compression's table.
        value.set_sensitive(true);
        metadata.insert(HEADER, value);
    }

    /// The key of a call that came, if it has one. Each caller has keys of his own: `whose` names him.
    ///
    /// # Errors
    /// `InvalidArgument`: it has something else in its place.
    pub fn of(metadata: &MetadataMap, whose: &str) -> Result<Option<Self>, Status> {
        let Some(value) = metadata.get(HEADER) else { return Ok(None) };
        let given = value.to_str().ok().and_then(Self::parse).ok_or_else(|| {
            Status::invalid_argument(format!(
                "{HEADER} is not 64 hexadecimal digits; send 32 random bytes that are new for each call"
            ))
        })?;
        let mut own = blake3::Hasher::new_derive_key("runyard v1 key of a call");
        own.update(&given.0).update(whose.as_bytes());
        Ok(Some(Self(*own.finalize().as_bytes())))
    }

    /// By which the group remembers the call. Nobody finds the key by it.
    pub fn digest(&self) -> Digest {
        Digest::of(&self.0)
    }

    /// What is random in the answer, so that it is the same each time.
    pub(crate) fn draw<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        let mut drawn = blake3::Hasher::new_derive_key("runyard v1 answer to a call");
        drawn.update(&self.0).finalize_xof().fill(&mut bytes);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f17_each_try_of_a_call_has_its_key_and_nobody_else_has() {
        let key = RequestKey::generate();
        let mut call = MetadataMap::new();
        assert_eq!(RequestKey::of(&call, "ada").expect("none is fine"), None);
        key.write(&mut call);
        let of = |whose: &str| RequestKey::of(&call, whose).expect("well formed").expect("a key");
        assert_eq!(of("ada").digest(), of("ada").digest());
        assert_ne!(of("ada").digest(), of("bob").digest());
        assert!(!format!("{call:?} {key:?}").contains(&hex::encode(key.0)));
        for bad in ["", "1", &"g".repeat(64), &"0".repeat(66)] {
            call.insert(HEADER, bad.parse().expect("a value"));
            let refused = RequestKey::of(&call, "ada").expect_err(bad);
            assert_eq!(refused.code(), tonic::Code::InvalidArgument);
        }
    }

    #[test]
    fn one_that_is_kept_is_the_same_for_the_next_process() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("key");
        let key = RequestKey::kept(&path).expect("kept");
        assert_eq!(RequestKey::kept(&path).expect("read"), key);
        fs_err::write(&path, "cut").expect("written");
        assert_ne!(RequestKey::kept(&path).expect("another"), key);
    }
}
