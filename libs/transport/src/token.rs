//! Join and user tokens. They are opaque and random, and stored only as hashes.
//!
//! A join token, `ry1.PIN.ID.SECRET`, admits one agent or peer to the cluster. It includes the pin
//! of the cluster's CA, so it is never sent to another cluster. A user token, `runyard_ID_SECRET`,
//! authenticates a person or a script. In both, the ID is public and locates the stored record, and
//! the secret proves ownership.

use std::fmt;
use std::str::FromStr;

use runyard_types::Digest;

use crate::{CaPin, RequestKey};

const ID_BYTES: usize = 8;
const SECRET_BYTES: usize = 20;

/// An error from parsing a token. It never includes the input.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text is not a join token.
    #[error("invalid join token (expected `ry1.…`, as printed by `runyard token create agent`)")]
    Join,
    /// The text is not a user token.
    #[error("invalid user token (expected `runyard_…`, as printed by `runyard token create`)")]
    User,
}

/// The public part of a token, which locates its record: 16 hexadecimal digits.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenId(String);

impl TokenId {
    /// Parses an ID. Returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        is_hex(text, ID_BYTES).then(|| Self(text.into()))
    }

    /// Returns the ID's hexadecimal digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The secret part of a token: 160 random bits as 40 hexadecimal digits. `Debug` does not print it.
#[derive(Clone)]
pub struct TokenSecret(String);

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSecret(..)")
    }
}

impl TokenSecret {
    /// Parses a secret. Returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        is_hex(text, SECRET_BYTES).then(|| Self(text.into()))
    }

    /// Returns the secret. Send it only over TLS.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

/// The kind of a token. It is part of the hash, so that a token of one kind cannot be used as the
/// other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenPurpose {
    /// A join token.
    Join,
    /// A user token.
    User,
}

/// Returns the hash under which a token is stored: BLAKE3 over the ID and secret, keyed by a
/// context per kind. The secret has 160 random bits, so a slow hash would add nothing.
pub fn hash(kind: TokenPurpose, id: &TokenId, secret: &TokenSecret) -> Digest {
    Digest::from_bytes(*keyed_hash(kind, id, secret).as_bytes())
}

/// Checks in constant time whether the token matches the `stored` hash.
pub fn verify(kind: TokenPurpose, id: &TokenId, secret: &TokenSecret, stored: &Digest) -> bool {
    // `blake3::Hash` compares in constant time.
    keyed_hash(kind, id, secret) == blake3::Hash::from_bytes(*stored.as_bytes())
}

fn keyed_hash(kind: TokenPurpose, id: &TokenId, secret: &TokenSecret) -> blake3::Hash {
    let context = match kind {
        TokenPurpose::Join => "runyard v1 join token",
        TokenPurpose::User => "runyard v1 user token",
    };
    blake3::Hasher::new_derive_key(context)
        .update(id.0.as_bytes())
        .update(b".")
        .update(secret.0.as_bytes())
        .finalize()
}

/// A token with which an agent or peer joins the cluster whose CA matches `pin`.
#[derive(Debug, Clone)]
pub struct JoinToken {
    pub pin: CaPin,
    pub id: TokenId,
    pub secret: TokenSecret,
}

impl JoinToken {
    /// Generates a token for the cluster whose CA matches `pin`.
    pub fn generate(pin: CaPin) -> Self {
        Self::from_request_key(&RequestKey::generate(), pin)
    }

    /// Derives a token from a request's idempotency key, so that every retry returns the same
    /// token.
    pub fn from_request_key(request_key: &RequestKey, pin: CaPin) -> Self {
        let (id, secret) = derive_id_and_secret(request_key);
        Self { pin, id, secret }
    }

    /// Returns the token's text for the new node. The type does not implement `Display`, because
    /// the text is secret.
    pub fn expose(&self) -> String {
        format!("ry1.{}.{}.{}", self.pin, self.id, self.secret.0)
    }

    /// Returns the hash under which the token is stored.
    pub fn hash(&self) -> Digest {
        hash(TokenPurpose::Join, &self.id, &self.secret)
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let parts: Vec<&str> = text.trim().split('.').collect();
        let ["ry1", pin, id, secret] = parts.as_slice() else {
            return Err(TokenError::Join);
        };
        Ok(Self {
            pin: pin.parse().map_err(|_| TokenError::Join)?,
            id: TokenId::parse(id).ok_or(TokenError::Join)?,
            secret: TokenSecret::parse(secret).ok_or(TokenError::Join)?,
        })
    }
}

/// A token that a user's requests carry as `authorization: Bearer …`.
#[derive(Debug, Clone)]
pub struct UserToken {
    pub id: TokenId,
    pub secret: TokenSecret,
}

impl UserToken {
    /// Generates a random token.
    pub fn generate() -> Self {
        Self::from_request_key(&RequestKey::generate())
    }

    /// Derives a token from a request's idempotency key, so that every retry returns the same
    /// token.
    pub fn from_request_key(request_key: &RequestKey) -> Self {
        let (id, secret) = derive_id_and_secret(request_key);
        Self { id, secret }
    }

    /// Returns the token's text for the user. The type does not implement `Display`, because the
    /// text is secret.
    pub fn expose(&self) -> String {
        format!("runyard_{}_{}", self.id, self.secret.0)
    }

    /// Returns the hash under which the token is stored.
    pub fn hash(&self) -> Digest {
        hash(TokenPurpose::User, &self.id, &self.secret)
    }

    /// Parses the value of an `authorization` header. Returns `None` for another scheme or a
    /// malformed token.
    pub fn from_authorization(value: &str) -> Option<Self> {
        let (scheme, token) = value.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") { token.parse().ok() } else { None }
    }
}

impl FromStr for UserToken {
    type Err = TokenError;
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let rest = text.trim().strip_prefix("runyard_").ok_or(TokenError::User)?;
        let (id, secret) = rest.split_once('_').ok_or(TokenError::User)?;
        Ok(Self {
            id: TokenId::parse(id).ok_or(TokenError::User)?,
            secret: TokenSecret::parse(secret).ok_or(TokenError::User)?,
        })
    }
}

fn derive_id_and_secret(request_key: &RequestKey) -> (TokenId, TokenSecret) {
    let bytes: [u8; ID_BYTES + SECRET_BYTES] = request_key.derive_bytes();
    let (id, secret) = bytes.split_at(ID_BYTES);
    (TokenId(hex::encode(id)), TokenSecret(hex::encode(secret)))
}

/// Accepts only lowercase digits, so that a token has exactly one spelling.
fn is_hex(text: &str, bytes: usize) -> bool {
    text.len() == 2 * bytes && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::ca::Ca;

    fn pin() -> CaPin {
        Ca::create("test", SystemTime::now()).expect("a CA").pin()
    }

    #[test]
    fn a18_join_and_user_tokens_round_trip_through_text() {
        let join = JoinToken::generate(pin());
        let back: JoinToken = format!(" {}\n", join.expose()).parse().expect("a token");
        assert_eq!((back.pin, &back.id), (join.pin, &join.id));
        assert_eq!(back.hash(), join.hash());

        let user = UserToken::generate();
        let header = format!("Bearer {}", user.expose());
        let back = UserToken::from_authorization(&header).expect("a token");
        assert_eq!(back.hash(), user.hash());
        assert!(UserToken::from_authorization(&user.expose()).is_none());
        assert!(UserToken::from_authorization(&format!("Basic {}", user.expose())).is_none());
    }

    #[test]
    fn a18_malformed_tokens_are_refused_and_never_shown() {
        let good = JoinToken::generate(pin()).expose();
        let upper = good.to_uppercase();
        let short = &good[..good.len() - 1];
        let long = format!("{good}0");
        let more = format!("{good}.x");
        let other = good.replace("ry1", "ry2");
        for bad in ["", "ry1", "ry1...", &upper, short, &long, &more, &other] {
            let error = bad.parse::<JoinToken>().expect_err(bad);
            assert!(!error.to_string().contains(&good[70..]), "{error}");
        }
        let user = UserToken::generate().expose();
        for bad in ["", "runyard_", "runyard__", &user[1..], &user[..user.len() - 1]] {
            assert_eq!(bad.parse::<UserToken>().expect_err(bad), TokenError::User);
        }
    }

    #[test]
    fn a18_token_hash_binds_purpose_id_and_secret() {
        let (one, two) = (UserToken::generate(), UserToken::generate());
        assert!(verify(TokenPurpose::User, &one.id, &one.secret, &one.hash()));
        assert!(!verify(TokenPurpose::Join, &one.id, &one.secret, &one.hash()));
        assert!(!verify(TokenPurpose::User, &two.id, &one.secret, &one.hash()));
        assert!(!verify(TokenPurpose::User, &one.id, &two.secret, &one.hash()));
        assert_ne!(one.secret.expose(), two.secret.expose());
        let call = RequestKey::generate();
        assert_eq!(
            UserToken::from_request_key(&call).hash(),
            UserToken::from_request_key(&call).hash()
        );
        let shown = format!("{one:?}");
        assert!(!shown.contains(one.secret.expose()), "{shown}");
        // Hashes are stored, so the hash function must never change.
        let id = TokenId::parse("0123456789abcdef").expect("an id");
        let secret = TokenSecret::parse(&"5a".repeat(20)).expect("a secret");
        let mut hasher = blake3::Hasher::new_derive_key("runyard v1 user token");
        hasher.update(format!("0123456789abcdef.{}", "5a".repeat(20)).as_bytes());
        assert_eq!(hash(TokenPurpose::User, &id, &secret).as_bytes(), hasher.finalize().as_bytes());
    }
}
