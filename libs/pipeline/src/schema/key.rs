//! Converts a field's name to its key in a pipeline file, at compile time.

/// Maximum length of a key, in bytes. A longer one does not compile.
const KEY_BYTES_MAX: usize = 24;

/// A field's name in kebab case: `lost-after` for `lost_after`, and `if` for `r#if`.
pub(super) struct KebabKey {
    bytes: [u8; KEY_BYTES_MAX],
    len: usize,
}

impl KebabKey {
    pub(super) const fn new(field: &str) -> Self {
        let name = match field.as_bytes() {
            [b'r', b'#', name @ ..] => name,
            name => name,
        };

        let mut bytes = [0; KEY_BYTES_MAX];
        let mut len = 0;
        while len < name.len() {
            bytes[len] = if name[len] == b'_' { b'-' } else { name[len] };
            len += 1;
        }
        Self { bytes, len }
    }

    pub(super) const fn as_str(&self) -> &str {
        match std::str::from_utf8(self.bytes.split_at(self.len).0) {
            Ok(key) => key,
            Err(_) => panic!("replacing ASCII bytes keeps text valid"),
        }
    }
}
