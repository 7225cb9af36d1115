//! The encoding of persisted messages: MessagePack with field names, so that a reader one version
//! behind skips unknown fields and fills missing ones with their defaults.

mod decoder;
mod tokens;

use std::io::{self, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::decoder::Decoder;
use self::tokens::SyntaxError;

/// The bytes could not be decoded as the expected message.
#[derive(Debug, thiserror::Error)]
#[error("cannot decode {what}")]
pub struct DecodeError {
    what: &'static str,
    #[source]
    source: SyntaxError,
}

/// Encodes a persisted message.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(128);
    encode_into(value, &mut bytes)
        .expect("persisted messages hold only strings, numbers, lists and maps with string keys");
    bytes
}

/// Writes the output of [`encode`] in many small pieces, so `out` should be buffered. It is `dyn`
/// because each type of writer would compile the encoders of all messages again.
pub fn encode_into<T: Serialize>(value: &T, out: &mut dyn Write) -> io::Result<()> {
    rmp_serde::encode::write_named(out, value).map_err(into_io_error)
}

fn into_io_error(error: rmp_serde::encode::Error) -> io::Error {
    if let rmp_serde::encode::Error::InvalidValueWrite(write_error) = error {
        return write_error.into();
    }
    io::Error::other(error)
}

/// Decodes the output of [`encode`]. `what` names the message in the error.
pub fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, DecodeError> {
    T::deserialize(&mut Decoder::new(bytes)).map_err(|source| DecodeError { what, source })
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Serialize)]
    struct Newer {
        kept: u32,
        added: String,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct Older {
        kept: u32,
        #[serde(default)]
        missing: Option<bool>,
    }

    #[derive(Debug, Deserialize)]
    #[expect(dead_code, reason = "only read")]
    enum Nested {
        End,
        List(Vec<Nested>),
    }

    #[test]
    fn decode_rejects_deep_nesting_without_stack_overflow() {
        let nested = |levels| [b"\x81\xa4List\x91".repeat(levels), b"\xa3End".to_vec()].concat();
        assert!(decode::<Nested>("a test", &nested(3)).is_ok());
        let small = std::thread::Builder::new().stack_size(1 << 20);
        let read = move || {
            let deep = decode::<Nested>("a test", &nested(100));
            let deeper = decode::<Nested>("a test", &nested(1_000));
            // The limit also applies to unknown fields, which are parsed in order to skip them.
            let mut unknown = encode(&Newer { kept: 7, added: "x".into() });
            unknown.truncate(unknown.len() - 2);
            unknown.extend([0x91; 1_000]);
            unknown.push(0x90);
            (deep.is_ok(), deeper.is_ok(), decode::<Older>("a test", &unknown).is_ok())
        };
        let read = small.spawn(read).expect("a thread").join().expect("it lives");
        assert_eq!(read, (true, false, false));
    }

    #[test]
    fn older_reader_decodes_message_with_added_fields() {
        let bytes = encode(&Newer { kept: 7, added: "new".into() });
        assert_eq!(
            decode::<Older>("a test", &bytes).expect("decodes"),
            Older { kept: 7, missing: None }
        );
        assert!(decode::<Older>("a test", b"nonsense").is_err());
    }
}
