//! This coordinator's copy of the cluster's encryption key. It is stored in the data directory, and
//! updated from the state after a key rotation.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use runyard_datadir::directory;
use runyard_encryption::EncryptionKey;
use runyard_state::State;

use crate::error::CaSetError;

/// Holds the encryption key, and the state's key number that it was last checked against. That
/// number rises with each key rotation.
#[derive(Debug)]
pub struct EncryptionKeyStore {
    current: Mutex<(u64, Arc<EncryptionKey>)>,
    /// The coordinator's data directory.
    dir: PathBuf,
}

impl EncryptionKeyStore {
    /// Creates the store from the key that was loaded from `dir`.
    pub fn new(key: EncryptionKey, dir: PathBuf) -> Self {
        Self { current: Mutex::new((0, key.into())), dir }
    }

    /// Returns the key that `state` uses, or a newer one. A new key is persisted before it is
    /// returned, because other persisted data may be encrypted with it.
    pub fn key_for_state(
        &self,
        cluster_id: &str,
        state: &State,
    ) -> Result<Arc<EncryptionKey>, CaSetError> {
        // Write the file under the lock, or an older key could overwrite a newer one. This happens
        // only once per key.
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let (number, key) = &mut *current;

        if let Some(keys) = state.encryption_keys.as_deref().filter(|keys| keys.number > *number) {
            // Each rotation stores its new key wrapped (encrypted) with the key before it.
            let wrapped_keys = keys.wrapped_keys.iter().map(|wrapped| wrapped.0.as_slice());
            let newest =
                key.apply_rotations(cluster_id, wrapped_keys).ok_or(CaSetError::WrongKey)?;
            if newest != **key {
                directory::save_encryption_key(&self.dir, &newest)?;
                *key = newest.into();
            }
            *number = keys.number;
        }
        Ok(Arc::clone(key))
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::{Ciphertext, EncryptionKeyChain};

    use super::*;

    #[test]
    fn coordinator_catches_up_on_missed_key_rotations_and_persists_current_key() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = || folder.path().to_owned();
        let first = EncryptionKey::generate().expect("random bytes");
        let (second, to_second) = first.rotate("group").expect("made");
        let (third, to_third) = second.rotate("group").expect("made");
        let state = |number, handed_on: &[&Vec<u8>]| {
            let handed_on =
                handed_on.iter().map(|wrapped_key| Ciphertext((*wrapped_key).clone())).collect();
            let mut state = State::default();
            state.encryption_keys =
                Some(EncryptionKeyChain { number, wrapped_keys: handed_on }.into());
            state
        };
        let sealer = EncryptionKeyStore::new(first.clone(), dir());
        let key_of = |state: &State| sealer.key_for_state("group", state);
        assert_eq!(*key_of(&State::default()).expect("its own"), first);
        let now = state(2, &[&to_second, &to_third]);
        assert_eq!(*key_of(&now).expect("it is led there"), third);
        let key_text = fs_err::read_to_string(folder.path().join("sealing.key")).expect("kept");
        assert_eq!(EncryptionKey::parse(&key_text).as_ref(), Some(&third));
        // A reader of an older view gets the newer key too.
        assert_eq!(*key_of(&state(1, &[&to_second])).expect("it has a newer one"), third);

        // After a restore the wrapped keys are gone, and they are not needed.
        let restored = EncryptionKeyStore::new(third.clone(), dir());
        assert_eq!(*restored.key_for_state("group", &state(2, &[])).expect("its own"), third);
        let late =
            EncryptionKeyStore::new(first, dir()).key_for_state("group", &state(2, &[&to_third]));
        assert!(matches!(late, Err(CaSetError::WrongKey)), "{late:?}");
    }
}
