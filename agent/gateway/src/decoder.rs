//! Decompresses a copy of a response's body as it passes.

use std::fmt;
use std::io::{self, Write};

use flate2::write::{MultiGzDecoder, ZlibDecoder};

/// The most bytes to which one chunk of a body may expand.
const OUTPUT_MAX: usize = 4 * 1024 * 1024;
/// Limits a zstd decoder's memory to the 8 MiB that RFC 9659 allows in HTTP.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;
const UNKNOWN_CODING: &str = "compressed with other than gzip, deflate or zstd";
const UNDECODABLE: &str = "damaged, or too large to decompress";

/// Returns whether a body with this content coding can be read. Must agree with
/// [`Decoder::for_coding`].
pub(crate) fn can_decode(coding: &[u8]) -> bool {
    let known_codings = ["gzip", "deflate", "zstd", "identity", "x-gzip"];
    known_codings.iter().any(|known| coding.eq_ignore_ascii_case(known.as_bytes()))
}

pub(crate) enum Decoder {
    Gzip(Box<MultiGzDecoder<BoundedOutput>>),
    Deflate(Box<ZlibDecoder<BoundedOutput>>),
    Zstd(Box<zstd::stream::write::Decoder<'static, BoundedOutput>>),
}

#[derive(Debug, Default)]
pub(crate) struct BoundedOutput(Vec<u8>);

impl Decoder {
    /// Returns the decoder for a `Content-Encoding`, or `None` if it needs none. The error says why
    /// the body is unreadable.
    pub(crate) fn for_coding(coding: &[u8]) -> Result<Option<Self>, &'static str> {
        let output = BoundedOutput::default();
        Ok(Some(match &coding.to_ascii_lowercase()[..] {
            b"" | b"identity" => return Ok(None),
            b"gzip" | b"x-gzip" => Self::Gzip(Box::new(MultiGzDecoder::new(output))),
            b"deflate" => Self::Deflate(Box::new(ZlibDecoder::new(output))),
            b"zstd" => {
                let mut zstd = zstd::stream::write::Decoder::new(output).or(Err(UNDECODABLE))?;
                zstd.window_log_max(ZSTD_WINDOW_LOG_MAX).or(Err(UNDECODABLE))?;
                Self::Zstd(Box::new(zstd))
            }
            _ => return Err(UNKNOWN_CODING),
        }))
    }

    /// Returns the bytes that the next chunk adds to the body.
    pub(crate) fn decode(&mut self, chunk: &[u8]) -> Result<Vec<u8>, &'static str> {
        let feed =
            |decoder: &mut dyn Write| decoder.write_all(chunk).and_then(|()| decoder.flush());
        let (result, output) = match self {
            Self::Gzip(decoder) => (feed(decoder), decoder.get_mut()),
            Self::Deflate(decoder) => (feed(decoder), decoder.get_mut()),
            Self::Zstd(decoder) => (feed(decoder), decoder.get_mut()),
        };
        result.map(|()| std::mem::take(&mut output.0)).or(Err(UNDECODABLE))
    }
}

impl fmt::Debug for Decoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decoder").finish_non_exhaustive()
    }
}

impl Write for BoundedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > OUTPUT_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::{GzEncoder, ZlibEncoder};

    use super::*;

    fn compressed(body: &[u8]) -> [(Decoder, Vec<u8>); 3] {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        let mut deflate = ZlibEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(body).and(deflate.write_all(body)).expect("memory");

        [
            ("GZIP", gzip.finish()),
            ("deflate", deflate.finish()),
            ("zstd", zstd::encode_all(body, 1)),
        ]
        .map(|(coding, wire)| {
            let decoder = Decoder::for_coding(coding.as_bytes()).expect("a known coding");
            (decoder.expect("a decoder"), wire.expect("memory"))
        })
    }

    #[test]
    fn body_decodes_the_same_however_it_is_split() {
        let body = "data: {\"token\": \"a\"}\n\n".repeat(8_000).into_bytes();
        for size in [1, 7, usize::MAX] {
            for (mut decoder, wire) in compressed(&body) {
                let parts = wire.chunks(size).map(|chunk| decoder.decode(chunk).expect("valid"));
                assert!(parts.collect::<Vec<_>>().concat() == body, "chunks of {size}");
            }
        }
    }

    #[test]
    fn damaged_or_huge_body_is_unreadable() {
        for (mut decoder, wire) in compressed(&vec![0; OUTPUT_MAX + 1]) {
            assert_eq!(decoder.decode(&wire).err(), Some(UNDECODABLE));
        }
        for (mut decoder, _) in compressed(b"") {
            assert_eq!(decoder.decode(b"this is not compressed").err(), Some(UNDECODABLE));
        }
    }
}
