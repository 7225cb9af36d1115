//! Encrypts the client secret of single sign-on, with the cipher of project secrets.

use runyard_state::State;
use runyard_state::entity::SsoClientSecret;

use crate::sealing_key::EncryptionKey;
use crate::secrets::{EncryptError, decrypt, encrypt, generate_nonce};

/// Differs from that of every project secret, which contains a `/`.
const ASSOCIATED_DATA: &[u8] = b"sso client secret";

/// Encrypts `value` with `key`, which must be the current key of `state`.
pub fn encrypt_client_secret(
    key: &EncryptionKey,
    state: &State,
    value: &str,
) -> Result<SsoClientSecret, EncryptError> {
    let ciphertext = encrypt(generate_nonce()?, key, ASSOCIATED_DATA, value.as_bytes())?;
    Ok(SsoClientSecret { ciphertext, key_number: state.encryption_key_number() })
}

/// Returns `None` unless the secret was encrypted with the current key or a previous one.
pub fn decrypt_client_secret(key: &EncryptionKey, secret: &SsoClientSecret) -> Option<String> {
    String::from_utf8(decrypt(key, ASSOCIATED_DATA, &secret.ciphertext)?).ok()
}

/// Returns the state's client secret encrypted with the current key, if an earlier key encrypts it.
pub fn reencrypted_client_secret(key: &EncryptionKey, state: &State) -> Option<SsoClientSecret> {
    let secret = state.sso.as_ref()?.settings.client_secret.as_ref();
    let secret = secret.filter(|secret| secret.key_number < state.encryption_key_number())?;
    encrypt_client_secret(key, state, &decrypt_client_secret(key, secret)?).ok()
}
