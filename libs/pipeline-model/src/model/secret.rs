//! Validated names of secrets.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Maximum length of a name, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// A secret's name within its project, which is also the name of the environment variable that
/// passes it to a stage.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SecretName(String);

/// The error returned for an invalid secret name. It omits the text, because the user may have
/// entered the secret itself by mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SecretNameError {
    /// The name is not a valid shell variable name.
    #[error(
        "a secret name must be a valid environment variable name, such as HF_TOKEN: up to 128 letters, \
         digits and `_`, not starting with a digit"
    )]
    Malformed,
    /// The name starts with `RUNYARD_`, which is reserved for the variables that Runyard passes to
    /// stages.
    #[error("names that begin with `RUNYARD_` are reserved for variables that Runyard sets")]
    Reserved,
}

impl SecretName {
    /// Validates a secret name.
    ///
    /// # Errors
    /// Fails if the name is malformed or reserved.
    pub fn new(text: &str) -> Result<Self, SecretNameError> {
        let is_plain = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
        let has_valid_start = text.bytes().next().is_some_and(|b| !b.is_ascii_digit());
        if !has_valid_start || text.len() > NAME_BYTES_MAX || !text.bytes().all(is_plain) {
            return Err(SecretNameError::Malformed);
        }
        if text.starts_with("RUNYARD_") {
            return Err(SecretNameError::Reserved);
        }

        Ok(Self(text.to_owned()))
    }

    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for SecretName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<SecretName> for String {
    fn from(name: SecretName) -> Self {
        name.0
    }
}

impl TryFrom<String> for SecretName {
    type Error = SecretNameError;
    fn try_from(text: String) -> Result<Self, SecretNameError> {
        Self::new(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_name_must_be_a_valid_unreserved_env_var_name() {
        for name in ["HF_TOKEN", "_x", "a1", &"A".repeat(128)] {
            assert_eq!(SecretName::new(name).expect("a name").as_str(), name);
        }
        for name in ["", "1A", "A-B", "A B", "A=b", "ü", "A\0", &"A".repeat(129)] {
            assert_eq!(SecretName::new(name), Err(SecretNameError::Malformed), "{name:?}");
        }
        assert_eq!(SecretName::new("RUNYARD_RUN"), Err(SecretNameError::Reserved));
    }
}
