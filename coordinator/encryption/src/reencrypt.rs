//! Re-encrypts stored secrets with the current key after a key rotation.

use runyard_state::State;
use runyard_state::entity::{CaBundle, Ciphertext, Secret, StoredCa};
use tonic::Status;

use crate::sealing_key::EncryptionKey;
use crate::secrets;

/// Decrypts the private keys in a CA bundle with `now` and re-encrypts them with `next`.
pub fn reencrypt(
    known: &CaBundle,
    group: &str,
    now: &EncryptionKey,
    next: &EncryptionKey,
) -> Result<CaBundle, Status> {
    let seal = |one: &StoredCa| {
        let key = now.open(group, &one.key.0).and_then(|key| next.seal(group, &key).ok());
        let key = key.ok_or_else(|| {
            Status::internal("failed to re-encrypt the private key of the cluster's CA")
        })?;
        let certificates = one.certificates.clone();
        Ok::<_, Status>(StoredCa { certificates, key: Ciphertext(key) })
    };
    Ok(CaBundle {
        revision: known.revision,
        shown: seal(&known.shown)?,
        next: known.next.as_ref().map(seal).transpose()?,
        last: known.last.as_ref().map(seal).transpose()?,
    })
}

/// Re-encrypts a backup's state so that all of it decrypts with `key` alone, whichever earlier key
/// had encrypted it.
///
/// Otherwise an old key could decrypt parts of newer backups, and the newest key alone could not.
/// Values that no key decrypts are left unchanged.
pub fn reencrypt_state(key: &EncryptionKey, group: &str, mut state: State) -> State {
    let (own, number) = (key.alone(), state.sealing_key());
    let known = state.authorities.as_deref();
    let known = known.filter(|known| own.open(group, &known.shown.key.0).is_none());
    if let Some(Ok(anew)) = known.map(|known| reencrypt(known, group, key, key)) {
        state.authorities = Some(anew.into());
    }
    let secrets = state.secrets.iter().filter_map(|(place, secret)| {
        let (project, name) = place;
        if secrets::decrypt_secret(&own, project, name, &secret.sealed).is_some() {
            return None;
        }
        let value = secrets::decrypt_secret(key, project, name, &secret.sealed)?;
        let sealed = secrets::seal(key, project, name, &value).ok()?;
        Some((place.clone(), Secret { sealed, key: number, ..Secret::clone(secret) }))
    });
    for (place, secret) in secrets.collect::<Vec<_>>() {
        state.secrets.insert_mut(place, secret.into());
    }
    state
}
