//! The data encryption key (the "sealing key") that protects secrets, CA keys and backups.

use std::fmt;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};

/// The OS random number generator failed, or the plaintext is too long to encrypt.
#[derive(Debug, thiserror::Error)]
#[error("failed to generate or use a sealing key")]
pub struct EncryptionKeyError;

/// 256 random bits.
#[derive(Clone, PartialEq, Eq)]
struct KeyMaterial([u8; 32]);

impl KeyMaterial {
    fn generate() -> Result<Self, EncryptionKeyError> {
        let mut bytes = [0; 32];
        SystemRandom::new().fill(&mut bytes).map_err(|_| EncryptionKeyError)?;
        Ok(Self(bytes))
    }

    fn parse(text: &str) -> Option<Self> {
        let bytes = hex::decode(text.trim()).ok()?;
        Some(Self(bytes.try_into().ok()?))
    }

    fn id(&self) -> String {
        hex::encode(&self.derive_subkey("id")[..8])
    }

    fn derive_subkey(&self, purpose: &str) -> [u8; 32] {
        blake3::derive_key(&format!("runyard 2026-12-17 backups: {purpose}"), &self.0)
    }

    fn cipher(&self) -> Result<LessSafeKey, EncryptionKeyError> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &self.derive_subkey("secrets"));
        Ok(LessSafeKey::new(key.map_err(|_| EncryptionKeyError)?))
    }

    fn decrypt(&self, cluster_id: &str, ciphertext: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = ciphertext.split_first_chunk::<NONCE_LEN>()?;
        let mut secret = ciphertext.to_vec();
        let aad = Aad::from(cluster_id.as_bytes());
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let plaintext = self.cipher().ok()?.open_in_place(nonce, aad, &mut secret).ok()?;
        Some(plaintext.to_vec())
    }
}

/// The cluster's data encryption key (the "sealing key"), identical on all coordinators. It
/// includes the keys that it replaced, so data encrypted with them can still be decrypted.
#[derive(Clone, PartialEq, Eq)]
pub struct EncryptionKey {
    current: KeyMaterial,
    /// Previous keys, newest first. Each key rotation adds one.
    previous: Vec<KeyMaterial>,
}

impl fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealingKey({})", self.id())
    }
}

impl From<KeyMaterial> for EncryptionKey {
    fn from(current: KeyMaterial) -> Self {
        Self { current, previous: Vec::new() }
    }
}

impl EncryptionKey {
    pub fn generate() -> Result<Self, EncryptionKeyError> {
        KeyMaterial::generate().map(Self::from)
    }

    /// Derives the key from the CA's private key, for a cluster that predates encryption keys.
    /// Every coordinator derives the same key independently.
    pub fn derive_legacy_key(ca_key: &[u8]) -> Self {
        KeyMaterial(blake3::derive_key("runyard 2026-12-17 sealing key of an older group", ca_key))
            .into()
    }

    /// Parses the key file format.
    pub fn parse(text: &str) -> Option<Self> {
        let keys: Option<Vec<KeyMaterial>> = text.trim().lines().map(KeyMaterial::parse).collect();
        let mut keys = keys?.into_iter();
        Some(Self { current: keys.next()?, previous: keys.collect() })
    }

    /// Serializes the key for a key file or a joining coordinator: one hex line for the current key
    /// and one for each previous key.
    pub fn expose(&self) -> String {
        let lines: Vec<String> = self.materials().map(|material| hex::encode(material.0)).collect();
        lines.join("\n")
    }

    fn materials(&self) -> impl Iterator<Item = &KeyMaterial> {
        std::iter::once(&self.current).chain(&self.previous)
    }

    /// Returns the current key without the previous ones.
    pub fn without_previous(&self) -> Self {
        self.current.clone().into()
    }

    /// Returns an identifier for the key that does not reveal it.
    pub fn id(&self) -> String {
        self.current.id()
    }

    /// Returns the current or previous key with this ID, without any other keys.
    pub fn find_by_id(&self, id: &str) -> Option<Self> {
        self.materials().find(|material| material.id() == id).cloned().map(Self::from)
    }

    /// Derives subkeys for another cipher: one from the current key, then one from each previous
    /// key.
    pub(crate) fn derive_subkeys(&self, context: &str) -> impl Iterator<Item = [u8; 32]> {
        self.materials()
            .map(move |material| blake3::derive_key(context, hex::encode(material.0).as_bytes()))
    }

    /// Encrypts `secret` with the current key, bound to `cluster_id`.
    pub fn encrypt(&self, cluster_id: &str, secret: &[u8]) -> Result<Vec<u8>, EncryptionKeyError> {
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).map_err(|_| EncryptionKeyError)?;

        let mut ciphertext = secret.to_vec();
        let aad = Aad::from(cluster_id.as_bytes());
        self.current
            .cipher()?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), aad, &mut ciphertext)
            .map_err(|_| EncryptionKeyError)?;
        Ok([nonce.as_slice(), &ciphertext].concat())
    }

    /// Decrypts a secret. Returns `None` unless it was encrypted for the cluster `cluster_id` with the
    /// current key or a previous one.
    pub fn decrypt(&self, cluster_id: &str, ciphertext: &[u8]) -> Option<Vec<u8>> {
        self.materials().find_map(|material| material.decrypt(cluster_id, ciphertext))
    }

    /// Rotates the key. Returns the new key, and the new key wrapped (encrypted) with this one for
    /// distribution to the holders of this key.
    pub fn rotate(&self, cluster_id: &str) -> Result<(Self, Vec<u8>), EncryptionKeyError> {
        let next = KeyMaterial::generate()?;
        let wrapped = self.encrypt(&wrapped_key_context(cluster_id), &next.0)?;
        Ok((self.clone().with_next_key(next), wrapped))
    }

    /// Applies a sequence of wrapped keys from rotations, oldest first, and returns the newest key,
    /// which is this key if the sequence is empty. Returns `None` if the newest key cannot be
    /// unwrapped because an intermediate key is missing.
    pub fn apply_rotations<'a>(
        &self,
        cluster_id: &str,
        wrapped_keys: impl IntoIterator<Item = &'a [u8]>,
    ) -> Option<Self> {
        let mut key = self.clone();
        let mut is_newest = true;
        for ciphertext in wrapped_keys {
            let next: Option<[u8; 32]> = key
                .decrypt(&wrapped_key_context(cluster_id), ciphertext)
                .and_then(|next| next.try_into().ok());
            is_newest = next.is_some();
            if let Some(next) = next {
                key = key.with_next_key(KeyMaterial(next));
            }
        }
        is_newest.then_some(key)
    }

    fn with_next_key(self, next: KeyMaterial) -> Self {
        if self.materials().any(|material| *material == next) {
            return self;
        }
        let previous = std::iter::once(self.current).chain(self.previous).collect();
        Self { current: next, previous }
    }

    /// Derives a hexadecimal secret for `subject`, which reveals neither this key nor the secret of
    /// another subject.
    pub fn derive_token(&self, subject: &str) -> String {
        blake3::keyed_hash(&self.current.derive_subkey("tokens"), subject.as_bytes()).to_string()
    }

    /// Computes a MAC of `digest` under the current key.
    pub fn compute_mac(&self, digest: &blake3::Hash) -> blake3::Hash {
        blake3::keyed_hash(&self.current.derive_subkey("files"), digest.as_bytes())
    }
}

/// Returns the associated data for a wrapped key, so that no other encrypted secret can pass as
/// one.
fn wrapped_key_context(cluster_id: &str) -> String {
    format!("{cluster_id}: the next sealing key")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a44_ciphertext_decrypts_only_with_its_key_and_cluster() {
        let key = EncryptionKey::generate().expect("random bytes");
        let sealed = key.encrypt("one", b"hush").expect("sealed");
        assert!(!sealed.windows(4).any(|part| part == b"hush"));
        assert_ne!(sealed, key.encrypt("one", b"hush").expect("sealed"), "no nonce comes twice");
        assert_eq!(key.decrypt("one", &sealed).as_deref(), Some(b"hush".as_slice()));
        assert_eq!(key.decrypt("two", &sealed), None);
        assert_eq!(EncryptionKey::generate().expect("random bytes").decrypt("one", &sealed), None);
        for at in 0..sealed.len() {
            let mut wrong = sealed.clone();
            wrong[at] ^= 1;
            assert_eq!(key.decrypt("one", &wrong), None, "byte {at}");
            assert_eq!(key.decrypt("one", &sealed[..at]), None, "cut at {at}");
        }
        assert_eq!(EncryptionKey::parse(&format!("{}\n", key.expose())), Some(key.clone()));
        assert!(!format!("{key:?}").contains(&key.expose()));
        assert_eq!(EncryptionKey::parse("00"), None);
    }

    #[test]
    fn old_encryption_key_reaches_successors_only_through_rotation_chain() {
        let first = EncryptionKey::generate().expect("random bytes");
        let (second, to_second) = first.rotate("one").expect("made");
        let (third, to_third) = second.rotate("one").expect("made");
        let both = || [to_second.as_slice(), &to_third];
        for held in [&first, &second, &third] {
            assert_eq!(held.apply_rotations("one", both()), Some(third.clone()), "{held:?}");
            assert_eq!(held.apply_rotations("one", []).as_ref(), Some(held));
        }
        let mut text = third.expose();
        assert_eq!(text.lines().count(), 3);
        assert_eq!(EncryptionKey::parse(&format!("{text}\n")), Some(third.clone()));
        text.pop();
        assert_eq!(EncryptionKey::parse(&text), None, "its last line was cut");

        // Data encrypted with old keys still decrypts, but old keys cannot decrypt new data.
        let old = first.encrypt("one", b"hush").expect("sealed");
        assert_eq!(third.decrypt("one", &old).as_deref(), Some(b"hush".as_slice()));
        let new = third.encrypt("one", b"hush").expect("sealed");
        assert_eq!((first.decrypt("one", &new), second.decrypt("one", &new)), (None, None));
        assert!(third.find_by_id(&first.id()).is_some() && first.find_by_id(&third.id()).is_none());

        // Wrapped keys are not retained forever, and an ordinary secret is not accepted as a
        // wrapped key.
        assert_eq!(first.apply_rotations("one", [to_third.as_slice()]), None);
        assert_eq!(second.apply_rotations("one", [to_third.as_slice()]), Some(third));
        assert_eq!(first.apply_rotations("two", both()), None);
        let secret = first.encrypt("one", &[7; 32]).expect("sealed");
        assert_eq!(first.apply_rotations("one", [secret.as_slice()]), None);
    }
}
