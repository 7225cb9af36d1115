//! Passes secrets to a stage and masks them in its log.
//!
//! Secrets travel in an in-memory file as NUL-separated `NAME=VALUE` pairs, never on disk or in
//! argv. The masker replaces literal occurrences before the output reaches the spool, even if they
//! are split across reads. It does not detect encoded forms.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write as _};
use std::os::fd::OwnedFd;

use nix::sys::memfd::{MFdFlags, memfd_create};

/// The text that replaces a secret in the log.
const MASK: &[u8] = b"***";
/// The memfd_create(2) flag that makes the file non-executable.
const MFD_NOEXEC_SEAL: u32 = 8;
/// Minimum length at which a line of a multi-line secret is masked by itself. Shorter lines would
/// match too much of the log.
const LINE_MIN: usize = 8;
/// Maximum total size of a stage's secrets in bytes, including their names.
pub(crate) const SECRETS_BYTES_MAX: usize = 1 << 20;

/// The secrets of one stage. Zeroed on drop.
#[derive(Default)]
pub(crate) struct StageSecrets {
    bytes: Vec<u8>,
}

impl std::fmt::Debug for StageSecrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Secrets({} bytes)", self.bytes.len())
    }
}

impl StageSecrets {
    /// Reads encoded secrets until EOF.
    pub(crate) fn read(reader: impl Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        reader.take(SECRETS_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        Ok(Self { bytes })
    }

    /// Reads the secrets from `file` and truncates it, because other processes may keep it open
    /// while the stage runs.
    pub(crate) fn read_and_truncate(file: &File) -> io::Result<Self> {
        let secrets = Self::read(file)?;
        file.set_len(0)?;
        Ok(secrets)
    }

    /// Encodes name and value pairs for transfer to the shim.
    pub(crate) fn encode(pairs: &[(String, String)]) -> Vec<u8> {
        let mut out = Vec::new();
        for (name, value) in pairs {
            out.extend_from_slice(name.as_bytes());
            out.push(b'=');
            out.extend_from_slice(value.as_bytes());
            out.push(0);
        }
        out
    }

    pub(crate) fn from_pairs(pairs: &[(String, String)]) -> Self {
        Self { bytes: Self::encode(pairs) }
    }

    /// Iterates over the `NAME=VALUE` pairs.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = &[u8]> {
        self.bytes.split(|byte| *byte == 0).filter(|pair| pair.contains(&b'='))
    }

    /// Returns a masker for one output stream, or `None` if there is nothing to mask. It masks the
    /// texts in `extra_texts` too.
    pub(crate) fn masker(&self, extra_texts: &[String]) -> Option<SecretMasker> {
        let mut patterns: Vec<Vec<u8>> =
            extra_texts.iter().map(|text| text.clone().into()).collect();
        for pair in self.pairs() {
            let value_start =
                pair.iter().position(|byte| *byte == b'=').map_or(0, |equals| equals + 1);
            let value = pair[value_start..].trim_ascii();
            let lines = value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
            patterns.extend(lines.filter(|line| line.len() >= LINE_MIN).map(<[u8]>::to_vec));
            patterns.push(value.to_vec());
        }

        patterns.retain(|pattern| !pattern.is_empty());
        // Longest first, so that a secret that starts with another secret is masked completely.
        patterns.sort_by(|a, b| b.len().cmp(&a.len()).then(a.cmp(b)));
        patterns.dedup();

        let mut is_first_byte = [false; 256];
        for pattern in &patterns {
            is_first_byte[usize::from(pattern[0])] = true;
        }
        (!patterns.is_empty()).then_some(SecretMasker {
            patterns,
            is_first_byte,
            held_back: Vec::new(),
        })
    }
}

impl Drop for StageSecrets {
    fn drop(&mut self) {
        self.bytes.fill(0);
        std::hint::black_box(&mut self.bytes);
    }
}

/// Returns an in-memory file that contains `text` and is positioned at its start, and zeroes
/// `text`.
///
/// Unlike a pipe, the file accepts all data before anything reads it. A user who has many pipes
/// gets new ones that hold only 8 KiB (pipe(7)).
pub(crate) fn create_secret_memfd(mut text: Vec<u8>) -> io::Result<OwnedFd> {
    let create = |flags| memfd_create(c"runyard-variables", MFdFlags::MFD_CLOEXEC | flags);
    // A host may allow only non-executable memfds (`vm.memfd_noexec`), but kernels before 6.3
    // reject the flag.
    let created =
        create(MFdFlags::from_bits_retain(MFD_NOEXEC_SEAL)).or_else(|_| create(MFdFlags::empty()));
    let filled = created.map_err(io::Error::from).map(File::from).and_then(|mut file| {
        file.write_all(&text)?;
        file.rewind()?;
        Ok(file.into())
    });

    text.fill(0);
    std::hint::black_box(&mut text);
    filled
}

/// A streaming masker. It holds back any bytes that could be the start of a secret until the match
/// is decided.
pub(crate) struct SecretMasker {
    patterns: Vec<Vec<u8>>,
    /// For each byte value, whether a pattern starts with it.
    is_first_byte: [bool; 256],
    held_back: Vec<u8>,
}

impl std::fmt::Debug for SecretMasker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Mask({} patterns)", self.patterns.len())
    }
}

impl SecretMasker {
    /// Masks `input`, preceded by any bytes held back from earlier calls.
    pub(crate) fn push(&mut self, input: &[u8]) -> Vec<u8> {
        let mut text = std::mem::take(&mut self.held_back);
        text.extend_from_slice(input);

        let mut out = Vec::with_capacity(text.len());
        let mut position = 0;
        while position < text.len() {
            let rest = &text[position..];
            if !self.is_first_byte[usize::from(rest[0])] {
                let plain_len = rest.iter().position(|byte| self.is_first_byte[usize::from(*byte)]);
                let plain_len = plain_len.unwrap_or(rest.len());
                out.extend_from_slice(&rest[..plain_len]);
                position += plain_len;
                continue;
            }

            // Wait for a longer secret that may still match before accepting a shorter one.
            let may_still_match =
                |pattern: &&Vec<u8>| rest.len() < pattern.len() && pattern.starts_with(rest);
            let hit = self
                .patterns
                .iter()
                .find(|pattern| rest.starts_with(pattern) || may_still_match(pattern));
            match hit {
                Some(pattern) if rest.len() < pattern.len() => {
                    self.held_back = rest.to_vec();
                    return out;
                }
                Some(pattern) => {
                    out.extend_from_slice(MASK);
                    position += pattern.len();
                }
                None => {
                    out.push(rest[0]);
                    position += 1;
                }
            }
        }
        out
    }

    /// Returns the held-back bytes at the end of the stream. Any shorter secret in them is still
    /// masked.
    pub(crate) fn finish(&mut self) -> Vec<u8> {
        let mut rest = std::mem::take(&mut self.held_back);
        let mut out = Vec::new();
        while !rest.is_empty() {
            let matched = self.patterns.iter().find(|pattern| rest.starts_with(pattern));
            let consumed = matched.map_or(1, Vec::len);
            match matched {
                Some(_) => out.extend_from_slice(MASK),
                None => out.push(rest[0]),
            }
            rest.drain(..consumed);
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mask(pairs: &[(&str, &str)]) -> SecretMasker {
        let pairs: Vec<_> = pairs.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
        let bytes = StageSecrets::encode(&pairs);
        StageSecrets::read(&bytes[..]).expect("from memory").masker(&[]).expect("patterns")
    }

    #[test]
    fn a26_a_secret_split_anywhere_is_masked() {
        let text = b"a hunter22hunter2233 b hunter2 c hunter2233";
        for cut in 0..text.len() {
            for second in cut..text.len() {
                let mut m = mask(&[("A", "hunter22"), ("B", "hunter2233")]);
                let mut out = m.push(&text[..cut]);
                out.extend(m.push(&text[cut..second]));
                out.extend(m.push(&text[second..]));
                out.extend(m.finish());
                let out = String::from_utf8(out).expect("ascii");
                assert_eq!(out, "a ****** b hunter2 c ***", "cut at {cut} and {second}");
            }
        }
    }

    #[test]
    fn texts_of_the_spec_are_masked_without_any_secret() {
        let more = ["http://host/~key".to_owned(), "~key".to_owned()];
        let mut mask = StageSecrets::default().masker(&more).expect("patterns");
        assert_eq!(mask.push(b"at http://host/~key/x, ~key\n"), b"at ***/x, ***\n");
    }

    #[test]
    fn a26_multiline_secret_is_masked_per_line_and_buffered_bytes_are_flushed() {
        let mut m = mask(&[("PEM", "-----BEGIN-----\nabcdefgh\nxyz\n")]);
        let mut out = m.push(b"1 abcdefgh\n2 xyz\n3 abcd");
        assert_eq!(out, b"1 ***\n2 xyz\n3 ");
        out = m.finish();
        assert_eq!(out, b"abcd");
    }
}
