//! Reads the members of a zip or tar archive from a stream.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use flate2::bufread::{DeflateDecoder, MultiGzDecoder};

/// Those that cannot be read are listed too, so that the report names them.
const ENDINGS: &str = ".7z .rar .tar .tar.bz2 .tar.gz .tar.xz .tar.zst .tgz .zip";

type Visitor<'a> = &'a mut dyn FnMut(&str, &mut dyn Read);

/// Returns an archive's path without its ending, and `None` for any other file.
pub(super) fn archive_stem(path: &str) -> Option<&str> {
    let lowercase = path.to_ascii_lowercase();
    path.get(..ENDINGS.split(' ').find_map(|ending| lowercase.strip_suffix(ending))?.len())
}

/// Calls `visit` with the path and the content of each file. An error can follow some of them.
pub(super) fn for_each_member(archive: &mut dyn Read, visit: Visitor<'_>) -> io::Result<()> {
    let mut head = [0; 4];
    archive.read_exact(&mut head)?;
    let input = BufReader::new(head.as_slice().chain(archive));
    let input: Box<dyn Read + '_> = match head {
        [b'P', b'K', 3, 4] => return read_zip(input, visit),
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(input)),
        [0x28, 0xb5, 0x2f, 0xfd] => Box::new(zstd::Decoder::with_buffer(input)?),
        _ => Box::new(input),
    };

    let mut tar = tar::Archive::new(input);
    for entry in tar.entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_file() {
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            visit(&path, &mut entry);
        }
    }
    Ok(())
}

/// Follows the local headers, because the directory comes last. See PKWARE's APPNOTE, section 4.3.7.
fn read_zip(mut input: impl BufRead, visit: Visitor<'_>) -> io::Result<()> {
    let number =
        |bytes: &[u8]| bytes.iter().rfold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte));
    let mut signature = [0; 4];
    while signature != *b"PK\x01\x02" {
        // A descriptor of varying length may follow a member.
        signature.rotate_left(1);
        input.read_exact(&mut signature[3..])?;
        if signature != *b"PK\x03\x04" {
            continue;
        }

        let mut header = [0; 26];
        input.read_exact(&mut header)?;
        let [mut path, mut extra] =
            [22_usize, 24].map(|at| vec![0; number(&header[at..at + 2]) as usize]);
        input.read_exact(&mut path)?;
        input.read_exact(&mut extra)?;
        let size = match extra.get(..12) {
            Some([1, 0, _, _, zip64 @ ..]) => number(zip64),
            _ => number(&header[14..18]),
        };

        let (is_folder, has_descriptor) = (path.ends_with(b"/"), header[2] & 8 != 0);
        let mut content: Box<dyn Read + '_> = match number(&header[4..6]) {
            0 if size > 0 || is_folder || !has_descriptor => Box::new((&mut input).take(size)),
            8 => Box::new(DeflateDecoder::new(&mut input)),
            _ => return Err(ErrorKind::Unsupported.into()),
        };
        if !is_folder {
            visit(&String::from_utf8_lossy(&path), &mut content);
        }
        io::copy(&mut content, &mut io::sink())?;
    }
    Ok(())
}
