//! Re-encrypts stored secrets with the current key after a key rotation.

use runyard_state::State;
use runyard_state::entity::{CaBundle, Ciphertext, Secret, StoredCa};
use tonic::Status;

use crate::sealing_key::EncryptionKey;
use crate::secrets;

/// Decrypts the private keys in a CA bundle with `old_key` and re-encrypts them with `new_key`.
pub fn reencrypt(
    bundle: &CaBundle,
    cluster_id: &str,
    old_key: &EncryptionKey,
    new_key: &EncryptionKey,
) -> Result<CaBundle, Status> {
    let reencrypt_ca = |ca: &StoredCa| {
        let key =
            old_key.open(cluster_id, &ca.key.0).and_then(|key| new_key.seal(cluster_id, &key).ok());
        let key = key.ok_or_else(|| {
            Status::internal("failed to re-encrypt the private key of the cluster's CA")
        })?;
        let certificates = ca.certificates.clone();
        Ok::<_, Status>(StoredCa { certificates, key: Ciphertext(key) })
    };

    Ok(CaBundle {
        revision: bundle.revision,
        shown: reencrypt_ca(&bundle.shown)?,
        next: bundle.next.as_ref().map(reencrypt_ca).transpose()?,
        last: bundle.last.as_ref().map(reencrypt_ca).transpose()?,
    })
}

/// Re-encrypts a backup's state so that all of it decrypts with `key` alone, whichever earlier key
/// had encrypted it.
///
/// Otherwise an old key could decrypt parts of newer backups, and the newest key alone could not.
/// Values that no key decrypts are left unchanged.
pub fn reencrypt_state(key: &EncryptionKey, cluster_id: &str, mut state: State) -> State {
    let current_key = key.alone();
    let key_number = state.sealing_key();

    let bundle = state.authorities.as_deref();
    let bundle =
        bundle.filter(|bundle| current_key.open(cluster_id, &bundle.shown.key.0).is_none());
    if let Some(Ok(reencrypted)) = bundle.map(|bundle| reencrypt(bundle, cluster_id, key, key)) {
        state.authorities = Some(reencrypted.into());
    }

    let secrets = state.secrets.iter().filter_map(|(secret_id, secret)| {
        let (project, name) = secret_id;
        if secrets::decrypt_secret(&current_key, project, name, &secret.sealed).is_some() {
            return None;
        }
        let value = secrets::decrypt_secret(key, project, name, &secret.sealed)?;
        let sealed = secrets::seal(key, project, name, &value).ok()?;
        Some((secret_id.clone(), Secret { sealed, key: key_number, ..Secret::clone(secret) }))
    });
    for (secret_id, secret) in secrets.collect::<Vec<_>>() {
        state.secrets.insert_mut(secret_id, secret.into());
    }
    state
}
