//! Validates a new secret and builds the command that stores it encrypted.

use runyard_encryption::{EncryptionKey, Nonce, seal_by};
use runyard_pipeline::SecretName;
use runyard_state::{SetSecret, State};
use runyard_types::ProjectName;
use tonic::Status;

/// A shorter one would be found in logs where it is not meant, and is soon guessed.
const BYTES_MIN: usize = 8;
/// What one variable of a process can hold is twice this.
const BYTES_MAX: usize = 64 << 10;

pub fn name(text: &str) -> Result<SecretName, Status> {
    SecretName::new(text).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Whether a stage can be given the value, and its log be kept free of it.
fn check(value: &[u8]) -> Result<(), Status> {
    let refuse = |why: String| Err(Status::invalid_argument(why));
    let text = std::str::from_utf8(value).unwrap_or("\0");
    if text.contains('\0') {
        return refuse("a secret is text, without NUL: a variable can hold nothing else; encode it, such as by base64".to_owned());
    }
    // The white space around it is not looked for in logs.
    let bytes = text.trim_ascii().len();
    if bytes < BYTES_MIN {
        return refuse(format!(
            "the secret has {bytes} bytes, under {BYTES_MIN}: so short a text can't be masked in logs, and is soon guessed"
        ));
    }
    if value.len() > BYTES_MAX {
        return refuse(format!(
            "the secret has {} bytes, over the limit of {BYTES_MAX}",
            value.len()
        ));
    }
    Ok(())
}

/// The command that gives a secret this value, sealed with the `key` that the state goes by.
///
/// # Errors
/// No stage could be given such a value.
pub fn set_secret(
    state: &State,
    key: &EncryptionKey,
    nonce: Nonce,
    (project, name): (ProjectName, SecretName),
    value: &[u8],
    principal: String,
) -> Result<SetSecret, Status> {
    check(value)?;
    let sealed = seal_by(nonce, key, &project, &name, value);
    let sealed = sealed.map_err(|error| Status::internal(error.to_string()))?;
    Ok(SetSecret { project, name, sealed, key: state.sealing_key(), principal })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a26_what_can_not_be_masked_or_passed_is_refused_and_not_repeated() {
        for value in ["hunter22", "two\nlines", "ü234567", " hunter22\n"] {
            check(value.as_bytes()).expect(value);
        }
        check(&vec![b'x'; BYTES_MAX]).expect("as much as may be");
        let long = vec![b'x'; BYTES_MAX + 1];
        for value in
            [b"1".as_slice(), b"", b"hunter2", b"   1234\n\n\n\n", b"hun\0ter22", &[0xff; 9], &long]
        {
            let refused = check(value).expect_err("refused");
            assert!(!refused.message().contains("hun"), "{refused:?}");
        }
    }
}
