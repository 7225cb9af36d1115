//! Re-encrypts stored secrets with the current key after a key rotation.

use std::sync::Arc;

use runyard_state::State;
use runyard_state::entity::{CaBundle, Ciphertext, Secret, StoredCa};
use tonic::Status;

use crate::client_secret::reencrypted_client_secret;
use crate::sealing_key::EncryptionKey;
use crate::secrets;

/// Decrypts the private keys in a CA bundle with `old_key` and re-encrypts them with `new_key`.
pub fn reencrypt_ca_bundle(
    bundle: &CaBundle,
    cluster_id: &str,
    old_key: &EncryptionKey,
    new_key: &EncryptionKey,
) -> Result<CaBundle, Status> {
    let reencrypt_ca = |ca: &StoredCa| {
        let key = old_key
            .decrypt(cluster_id, &ca.key.0)
            .and_then(|key| new_key.encrypt(cluster_id, &key).ok());
        let key = key.ok_or_else(|| {
            Status::internal("failed to re-encrypt the private key of the cluster's CA")
        })?;
        let certificates = ca.certificates.clone();
        Ok::<_, Status>(StoredCa { certificates, key: Ciphertext(key) })
    };

    Ok(CaBundle {
        revision: bundle.revision,
        active: reencrypt_ca(&bundle.active)?,
        next: bundle.next.as_ref().map(reencrypt_ca).transpose()?,
        previous: bundle.previous.as_ref().map(reencrypt_ca).transpose()?,
    })
}

/// Re-encrypts a backup's state so that all of it decrypts with `key` alone, whichever earlier key
/// had encrypted it.
///
/// Otherwise an old key could decrypt parts of newer backups, and the newest key alone could not.
/// Values that no key decrypts are left unchanged.
pub fn reencrypt_state(key: &EncryptionKey, cluster_id: &str, mut state: State) -> State {
    let current_key = key.without_previous();
    let key_number = state.encryption_key_number();

    let bundle = state.authorities.as_deref();
    let bundle =
        bundle.filter(|bundle| current_key.decrypt(cluster_id, &bundle.active.key.0).is_none());
    // `key` decrypts with its previous keys too, but encrypts only with the current one.
    if let Some(Ok(reencrypted)) =
        bundle.map(|bundle| reencrypt_ca_bundle(bundle, cluster_id, key, key))
    {
        state.authorities = Some(reencrypted.into());
    }

    if let Some(secret) = reencrypted_client_secret(key, &state)
        && let Some(sso) = &mut state.sso
    {
        Arc::make_mut(sso).settings.client_secret = Some(secret);
    }

    let secrets = state.secrets.iter().filter_map(|(secret_id, secret)| {
        let (project, name) = secret_id;
        if secrets::decrypt_secret(&current_key, project, name, &secret.ciphertext).is_some() {
            return None;
        }
        let value = secrets::decrypt_secret(key, project, name, &secret.ciphertext)?;
        let sealed = secrets::encrypt_secret(key, project, name, &value).ok()?;
        Some((
            secret_id.clone(),
            Secret { ciphertext: sealed, key_number, ..Secret::clone(secret) },
        ))
    });
    for (secret_id, secret) in secrets.collect::<Vec<_>>() {
        state.secrets.insert_mut(secret_id, secret.into());
    }
    state
}
