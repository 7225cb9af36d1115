//! Encrypts project secrets for storage in the Raft log and the state, using XChaCha20-Poly1305
//! with a key derived from the cluster's encryption key.

use chacha20poly1305::aead::{Aead as _, KeyInit as _, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use ring::rand::{SecureRandom as _, SystemRandom};
use runyard_pipeline_model::SecretName;
use runyard_state::entity::Ciphertext;
use runyard_types::ProjectName;

use crate::sealing_key::EncryptionKey;

const NONCE_BYTES: usize = 24;

/// An encryption nonce. It must never be reused with the same key.
pub type Nonce = [u8; NONCE_BYTES];

/// The OS random number generator failed, or the value is too large to encrypt.
#[derive(Debug, thiserror::Error)]
#[error("failed to encrypt the secret")]
pub struct EncryptError;

/// Returns a cipher for the current key, then one for each previous key.
fn ciphers(key: &EncryptionKey) -> impl Iterator<Item = XChaCha20Poly1305> {
    key.derive_subkeys("runyard 2026-12-17 secrets of projects")
        .map(|key| XChaCha20Poly1305::new(&key.into()))
}

/// Returns the associated data that binds a ciphertext to its project and name, so that it fails to
/// decrypt if moved elsewhere in the state.
fn associated_data(project: &ProjectName, name: &SecretName) -> Vec<u8> {
    // Unambiguous, because neither name can contain `/`.
    format!("{project}/{name}").into_bytes()
}

/// Encrypts the value of the secret `name` in `project`, with a random nonce.
pub fn encrypt_secret(
    key: &EncryptionKey,
    project: &ProjectName,
    name: &SecretName,
    value: &[u8],
) -> Result<Ciphertext, EncryptError> {
    encrypt_secret_with_nonce(generate_nonce()?, key, project, name, value)
}

/// Generates a nonce with the OS random number generator. Nonces must not repeat even in a VM
/// resumed from a snapshot, which only the OS generator can detect.
pub fn generate_nonce() -> Result<Nonce, EncryptError> {
    let mut nonce = [0; NONCE_BYTES];
    SystemRandom::new().fill(&mut nonce).map_err(|_| EncryptError)?;
    Ok(nonce)
}

/// Encrypts the value of the secret `name` in `project`. `nonce` must have been generated for this
/// call only.
pub fn encrypt_secret_with_nonce(
    nonce: Nonce,
    key: &EncryptionKey,
    project: &ProjectName,
    name: &SecretName,
    value: &[u8],
) -> Result<Ciphertext, EncryptError> {
    encrypt(nonce, key, &associated_data(project, name), value)
}

pub(crate) fn encrypt(
    nonce: Nonce,
    key: &EncryptionKey,
    associated_data: &[u8],
    value: &[u8],
) -> Result<Ciphertext, EncryptError> {
    let payload = Payload { msg: value, aad: associated_data };
    let cipher = ciphers(key).next().ok_or(EncryptError)?;
    let ciphertext = cipher.encrypt(&XNonce::from(nonce), payload).map_err(|_| EncryptError)?;
    Ok(Ciphertext([nonce.as_slice(), &ciphertext].concat()))
}

/// Decrypts a secret's value. Returns `None` unless it was encrypted for this project and name with
/// the current key or a previous one.
pub fn decrypt_secret(
    key: &EncryptionKey,
    project: &ProjectName,
    name: &SecretName,
    ciphertext: &Ciphertext,
) -> Option<Vec<u8>> {
    decrypt(key, &associated_data(project, name), ciphertext)
}

pub(crate) fn decrypt(
    key: &EncryptionKey,
    associated_data: &[u8],
    ciphertext: &Ciphertext,
) -> Option<Vec<u8>> {
    let (nonce, ciphertext) = ciphertext.0.split_first_chunk::<NONCE_BYTES>()?;
    let payload = || Payload { msg: ciphertext, aad: associated_data };
    ciphers(key).find_map(|cipher| cipher.decrypt(&XNonce::from(*nonce), payload()).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_decrypts_only_with_its_key_project_and_name() {
        let key = EncryptionKey::generate().expect("random bytes");
        let project = |name: &str| name.parse::<ProjectName>().expect("a name");
        let name = |name: &str| SecretName::new(name).expect("a name");
        let (here, token) = (project("vision"), name("HF_TOKEN"));
        let seal = || encrypt_secret(&key, &here, &token, b"hunter22").expect("sealed");
        let sealed = seal();
        assert!(!sealed.0.windows(8).any(|part| part == b"hunter22"));
        assert_ne!(sealed, seal(), "no nonce comes twice");
        assert_eq!(
            decrypt_secret(&key, &here, &token, &sealed).as_deref(),
            Some(b"hunter22".as_slice())
        );
        assert_eq!(decrypt_secret(&key, &project("speech"), &token, &sealed), None);
        assert_eq!(decrypt_secret(&key, &here, &name("KEY"), &sealed), None);
        let other = EncryptionKey::generate().expect("random bytes");
        assert_eq!(decrypt_secret(&other, &here, &token, &sealed), None);
        for at in 0..sealed.0.len() {
            let mut wrong = sealed.clone();
            wrong.0[at] ^= 1;
            assert_eq!(decrypt_secret(&key, &here, &token, &wrong), None, "byte {at}");
            assert_eq!(
                decrypt_secret(&key, &here, &token, &Ciphertext(sealed.0[..at].to_vec())),
                None
            );
        }
    }

    /// Checks the test vector in draft-irtf-cfrg-xchacha-03, appendix A.3.1.
    #[test]
    fn cipher_matches_xchacha20_poly1305_test_vector() {
        let bytes = |text: &str| hex::decode(text).expect("hexadecimal digits");
        let key: [u8; 32] = std::array::from_fn(|n| 0x80 + n as u8);
        let nonce: [u8; NONCE_BYTES] = std::array::from_fn(|n| 0x40 + n as u8);
        let text = b"Ladies and Gentlemen of the class of '99: If I could offer you only one tip for the future, sunscreen would be it.";
        let payload = Payload { msg: text.as_slice(), aad: &bytes("50515253c0c1c2c3c4c5c6c7") };
        let cipher = XChaCha20Poly1305::new(&key.into());
        let sealed = cipher.encrypt(&XNonce::from(nonce), payload).expect("sealed");
        assert_eq!(sealed[..16], bytes("bd6d179d3e83d43b9576579493c0e939"));
        assert_eq!(sealed[text.len()..], bytes("c0875924c1c7987947deafd8780acf49"));
    }
}
