//! Validates a new secret and builds the command that stores it encrypted.

use runyard_encryption::{EncryptionKey, Nonce, encrypt_secret_with_nonce};
use runyard_pipeline::SecretName;
use runyard_state::{SetSecret, State};
use runyard_types::ProjectName;
use tonic::Status;

/// Minimum length of a secret. A shorter one would match unrelated log text and be easy to guess.
const BYTES_MIN: usize = 8;
/// Maximum length of a secret: half of what one environment variable can hold.
const BYTES_MAX: usize = 64 << 10;

pub fn parse_secret_name(text: &str) -> Result<SecretName, Status> {
    SecretName::new(text).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Checks that a value can be passed to a stage and masked in its logs.
fn check_value(value: &[u8]) -> Result<(), Status> {
    let refuse = |reason: String| Err(Status::invalid_argument(reason));
    // Invalid UTF-8 is refused like a NUL byte.
    let text = std::str::from_utf8(value).unwrap_or("\0");
    if text.contains('\0') {
        return refuse("a secret must be UTF-8 text without NUL bytes, because it is passed in an environment \
             variable; encode it, for example with base64".to_owned());
    }

    // Log masking ignores surrounding whitespace.
    let bytes = text.trim_ascii().len();
    if bytes < BYTES_MIN {
        return refuse(format!(
            "the secret is {bytes} bytes, below the minimum of {BYTES_MIN}: such a short value cannot be \
             masked in logs and is easy to guess"
        ));
    }
    if value.len() > BYTES_MAX {
        return refuse(format!(
            "the secret is {} bytes, over the limit of {BYTES_MAX}",
            value.len()
        ));
    }
    Ok(())
}

/// Returns whether this is the region of `s3://` inputs, which may be as short as `auto`.
fn is_region(name: &SecretName, value: &[u8]) -> bool {
    matches!(name.as_str(), "AWS_REGION" | "AWS_DEFAULT_REGION")
        && (3..BYTES_MIN).contains(&value.len())
        && value.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-')
}

/// Returns the command that sets a secret to `value`, encrypted with `key`, which must be the
/// state's current key.
///
/// # Errors
/// Fails if the value could not be passed to a stage.
pub fn set_secret_command(
    state: &State,
    key: &EncryptionKey,
    nonce: Nonce,
    (project, name): (ProjectName, SecretName),
    value: &[u8],
    principal: String,
) -> Result<SetSecret, Status> {
    if !is_region(&name, value) {
        check_value(value)?;
    }

    let ciphertext = encrypt_secret_with_nonce(nonce, key, &project, &name, value);
    let ciphertext = ciphertext.map_err(|error| Status::internal(error.to_string()))?;
    Ok(SetSecret {
        project,
        name,
        ciphertext,
        key_number: state.encryption_key_number(),
        principal,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_region_may_be_shorter_than_the_minimum() {
        let named = |text| parse_secret_name(text).expect("a name");
        assert!(is_region(&named("AWS_REGION"), b"auto"));
        assert!(!is_region(&named("AWS_REGION"), b"a\0to"));
        assert!(!is_region(&named("AWS_SECRET_ACCESS_KEY"), b"auto"));
    }

    #[test]
    fn a26_invalid_secret_value_is_rejected_without_echoing_it() {
        for value in ["hunter22", "two\nlines", "ü234567", " hunter22\n"] {
            check_value(value.as_bytes()).expect(value);
        }
        check_value(&vec![b'x'; BYTES_MAX]).expect("as much as may be");
        let long = vec![b'x'; BYTES_MAX + 1];
        for value in
            [b"1".as_slice(), b"", b"hunter2", b"   1234\n\n\n\n", b"hun\0ter22", &[0xff; 9], &long]
        {
            let refused = check_value(value).expect_err("refused");
            assert!(!refused.message().contains("hun"), "{refused:?}");
        }
    }
}
