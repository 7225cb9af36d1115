//! Rotates the cluster's encryption key (the sealing key) and re-encrypts secrets with it.
//!
//! A *wrapped key* is a new key, encrypted with the one before it. Together they form a chain.

use std::sync::Arc;

use runyard_pipeline_model::SecretName;
use runyard_types::ProjectName;

use crate::command::{ReencryptSecret, SetEncryptionKey};
use crate::entity::{CaBundle, Secret};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

/// Maximum number of wrapped keys in the chain. A coordinator that missed more rotations than this
/// cannot recover the current key and must be replaced.
const WRAPPED_KEYS_MAX: usize = 32;

impl State {
    /// Returns the number of the current encryption key. 0 is the cluster's initial key.
    pub fn encryption_key_number(&self) -> u64 {
        self.encryption_keys.as_ref().map_or(0, |keys| keys.number)
    }

    /// Returns the secrets that are still encrypted with an older key.
    pub fn secrets_with_old_key(
        &self,
    ) -> impl Iterator<Item = (&(ProjectName, SecretName), &Arc<Secret>)> {
        let current_key = self.encryption_key_number();
        self.secrets.iter().filter(move |(_, secret)| secret.key_number < current_key)
    }

    /// Returns a copy of the state for a backup, without the chain of wrapped keys. With the chain,
    /// anyone holding an old encryption key could recover the current one.
    #[must_use]
    pub fn without_wrapped_keys(&self) -> Self {
        let mut state = self.clone();
        if let Some(keys) = &mut state.encryption_keys {
            Arc::make_mut(keys).wrapped_keys.clear();
        }
        state
    }

    /// Rejects data that was not encrypted with the current key, which happens if the key was
    /// rotated while the command was in flight.
    pub(super) fn check_current_encryption_key(&self, number: u64) -> Result<(), CommandError> {
        if number == self.encryption_key_number() {
            return Ok(());
        }
        Err(CommandError::conflict("the cluster's sealing key was rotated concurrently; try again"))
    }

    pub(crate) fn set_encryption_key(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetEncryptionKey,
    ) -> Result<CommandReply, CommandError> {
        let SetEncryptionKey { number, wrapped_key, authorities, principal } = command;
        let revision = |bundle: Option<&CaBundle>| bundle.map(|bundle| bundle.revision);
        let is_next = number == self.encryption_key_number() + 1;
        if !is_next || revision(authorities.as_ref()) != revision(self.authorities.as_deref()) {
            return Err(CommandError::conflict(
                "the cluster's sealing key or CAs were changed concurrently; try again",
            ));
        }

        let mut keys = self.encryption_keys.as_deref().cloned().unwrap_or_default();
        keys.number = number;
        keys.wrapped_keys.push(wrapped_key);
        let surplus = keys.wrapped_keys.len().saturating_sub(WRAPPED_KEYS_MAX);
        keys.wrapped_keys.drain(..surplus);

        self.encryption_keys = Some(keys.into());
        self.authorities = authorities.map(Arc::new);
        self.emit(ctx, NO_PROJECT, EventKind::SealingKeyReplaced { principal });
        Ok(CommandReply::Done)
    }

    /// Applies `ReencryptSecret`. The secret's value does not change, so no event is emitted.
    pub(crate) fn reencrypt_secret(
        &mut self,
        command: ReencryptSecret,
    ) -> Result<CommandReply, CommandError> {
        let ReencryptSecret { project, name, ciphertext, key_number } = command;
        self.check_current_encryption_key(key_number)?;

        let existing = self.secrets.get_mut(&(project, name.clone()));
        // A secret that was set in the meantime has the current key and a different value, which
        // must not be overwritten.
        let secret = existing.filter(|secret| secret.key_number < key_number);
        let secret = secret
            .ok_or_else(|| CommandError::not_found("secret awaiting re-encryption", &name))?;

        let secret = Arc::make_mut(secret);
        secret.ciphertext = ciphertext;
        secret.key_number = key_number;
        Ok(CommandReply::Done)
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::{decode, encode};

    use super::*;
    use crate::clock::EntryTimestamp;
    use crate::command::{Command, RemoveSecret, SetCaBundle, SetSecret};
    use crate::entity::{Ciphertext, StoredCa};
    use crate::version::STATE_VERSION;

    #[derive(Default)]
    struct KeyRotationFixture {
        state: State,
        index: u64,
    }

    impl KeyRotationFixture {
        fn apply(&mut self, command: Command) -> Result<CommandReply, String> {
            self.index += 1;
            let applied = self.state.apply(self.index, EntryTimestamp::default(), command);
            applied.outcome.map_err(|refusal| refusal.to_string())
        }

        /// Sets the fixture's only secret.
        fn set(&mut self, value: &str, key: u64) -> Result<CommandReply, String> {
            let (project, name) = place();
            let (sealed, principal) = (Ciphertext(value.into()), "ada".to_owned());
            self.apply(Command::SetSecret(SetSecret {
                project,
                name,
                ciphertext: sealed,
                key_number: key,
                principal,
            }))
        }

        fn anew(&mut self, value: &str, key: u64) -> Result<CommandReply, String> {
            let (project, name) = place();
            let sealed = Ciphertext(value.into());
            self.apply(Command::SealAnew(ReencryptSecret {
                project,
                name,
                ciphertext: sealed,
                key_number: key,
            }))
        }

        fn replace(&mut self, number: u64, revision: Option<u64>) -> Result<CommandReply, String> {
            let handed_on = Ciphertext(number.to_be_bytes().to_vec());
            let (authorities, principal) = (revision.map(authorities), "ada".to_owned());
            let command =
                SetEncryptionKey { number, wrapped_key: handed_on, authorities, principal };
            self.apply(Command::SetSealingKey(Box::new(command)))
        }

        fn sealed(&self) -> String {
            let secret = self.state.secrets.get(&place()).expect("it is there");
            String::from_utf8(secret.ciphertext.0.clone()).expect("text")
        }
    }

    fn place() -> (ProjectName, SecretName) {
        ("vision".parse().expect("a name"), SecretName::new("KEY").expect("a name"))
    }

    fn authorities(revision: u64) -> CaBundle {
        let key = Ciphertext(vec![7]);
        let shown = StoredCa { certificates: "pem".into(), key };
        CaBundle { revision, active: shown, next: None, previous: None }
    }

    #[test]
    fn key_rotation_reencrypts_secrets_without_restoring_old_values() {
        let mut world = KeyRotationFixture::default();
        let early = world.replace(1, None).expect_err("too early");
        assert!(early.contains("cluster finalize"), "{early}");
        world.state.version = STATE_VERSION;
        world.set("one", 0).expect("set");
        assert!(!encode(&world.state).windows(7).any(|part| part == b"sealing"));
        assert_eq!(world.state.secrets_with_old_key().count(), 0);
        world.replace(1, None).expect("the next");
        assert!(world.replace(1, None).expect_err("two at once").contains("try again"));
        assert_eq!(world.state.secrets_with_old_key().count(), 1);

        // This command was in flight when the key was rotated.
        world.set("two", 0).expect_err("whoever has the old key could read it");
        world.anew("one anew", 1).expect("the same value");
        assert_eq!(
            (world.sealed().as_str(), world.state.secrets_with_old_key().count()),
            ("one anew", 0)
        );
        world.replace(2, None).expect("the next");
        world.anew("late", 1).expect_err("there is a newer key");
        // The secret is set again, or removed and recreated, after it was read for re-encryption.
        world.set("three", 2).expect("set");
        world.anew("one anew", 2).expect_err("it would come back");
        let ((project, name), principal) = (place(), "ada".to_owned());
        let remove = RemoveSecret { project, name, principal };
        world.apply(Command::RemoveSecret(remove)).expect("removed");
        world.set("four", 2).expect("set");
        world.anew("one anew", 2).expect_err("it would come back");
        assert_eq!(world.sealed(), "four");
        let read = decode::<State>("a state", &encode(&world.state)).expect("it can be read");
        assert_eq!(read, world.state);
    }

    #[test]
    fn ca_bundle_must_be_encrypted_with_current_key() {
        let mut world = KeyRotationFixture::default();
        world.state.version = STATE_VERSION;
        let set = |revision, key| {
            let (authorities, principal) = (authorities(revision), "ada".to_owned());
            Command::SetAuthorities(Box::new(SetCaBundle {
                authorities,
                encryption_key_number: key,
                principal,
            }))
        };
        world.apply(set(1, 0)).expect("set");
        world.replace(1, None).expect_err("they would stay as they are");
        world.replace(1, Some(1)).expect("the next");
        world.apply(set(2, 0)).expect_err("sealed with the key before");
        world.apply(set(2, 1)).expect("set");
        world.replace(2, Some(1)).expect_err("they have changed since");
        world.replace(2, Some(2)).expect("the next");
    }

    #[test]
    fn wrapped_key_chain_is_bounded_and_excluded_from_backups() {
        let mut world = KeyRotationFixture::default();
        world.state.version = STATE_VERSION;
        let many = WRAPPED_KEYS_MAX as u64 + 3;
        (1..=many).for_each(|number| drop(world.replace(number, None).expect("the next")));
        let keys = world.state.encryption_keys.clone().expect("it has one");
        assert_eq!((keys.number, keys.wrapped_keys.len()), (many, WRAPPED_KEYS_MAX));
        assert_eq!(keys.wrapped_keys.last(), Some(&Ciphertext(many.to_be_bytes().to_vec())));
        let backup_state = world.state.without_wrapped_keys();
        assert_eq!(backup_state.encryption_key_number(), many);
        assert!(backup_state.encryption_keys.expect("its number").wrapped_keys.is_empty());
        assert_eq!(world.state.encryption_keys, Some(keys), "the group's own has them");
    }
}
