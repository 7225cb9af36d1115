//! Helpers for reading and writing the CLI's small text files.

use std::io::{Read, Write as _};
use std::path::Path;

use runyard_errors::{CliError, CliErrorKind, ErrorContext, Result};
use runyard_text::decode_text;

/// Maximum size of a text file that is read into memory, in bytes.
const TEXT_BYTES_MAX: u64 = 8 << 20;

/// Reads a text file, or stdin for `-`.
pub fn read_text(path: &Path) -> Result<String> {
    let display_path = path.display().to_string();
    let reader: Box<dyn Read> = if path == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        Box::new(fs_err::File::open(path).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => {
                CliError::not_found(format!("file `{display_path}` not found"))
            }
            _ => CliError::failed(format!("failed to open `{display_path}`")).because(error),
        })?)
    };

    let mut bytes = Vec::new();
    reader
        .take(TEXT_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .context(CliErrorKind::Failed, || format!("failed to read `{display_path}`"))?;
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        return Err(CliError::usage(format!(
            "`{display_path}` is larger than {TEXT_BYTES_MAX} bytes"
        )));
    }

    decode_text(&bytes).map_err(|error| CliError::usage(format!("`{display_path}`: {error}")))
}

/// Reads a file that holds a secret. Like ssh, rejects a file that other users can read.
pub fn read_secret(path: &Path) -> Result<String> {
    runyard_transport::read_secret(path).map_err(|error| {
        CliError::new(
            CliErrorKind::Auth,
            format!("failed to read the secret from `{}`", path.display()),
        )
        .because(error)
    })
}

/// Writes a file atomically. The file has `mode` from its creation.
pub fn write_file_atomically(path: &Path, text: &str, mode: u32) -> Result<()> {
    let failure_message = || format!("failed to write `{}`", path.display());
    let name = path.file_name().ok_or_else(|| CliError::usage(failure_message()))?;
    let mut temporary = std::ffi::OsString::from(".");
    temporary.push(name);
    temporary.push(format!(".{}.tmp", std::process::id()));
    let temporary = path.with_file_name(temporary);

    runyard_support::write_atomically(path, &temporary, mode, |file| {
        file.write_all(text.as_bytes())
    })
    .context(CliErrorKind::Failed, failure_message)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a41_a_secret_that_others_can_read_is_refused() {
        let dir = tempfile::tempdir().expect("tempdir");
        let path = dir.path().join("token");
        write_file_atomically(&path, "runyard_1_secret", 0o600).expect("writes");
        let mode = fs_err::metadata(&path).expect("exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "created for its owner only");
        assert_eq!(read_secret(&path).expect("is private"), "runyard_1_secret");
        for mode in [0o640, 0o604, 0o644, 0o620, 0o777] {
            fs_err::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("chmod");
            let error = read_secret(&path).expect_err("others can reach it");
            assert_eq!(error.kind, CliErrorKind::Auth);
            let text = error.render();
            assert!(text.contains("chmod 600") && text.contains("token"), "{text}");
            assert!(!text.contains("secret\n") && !text.contains("runyard_1"), "{text}");
        }
    }

    #[test]
    fn file_from_powershell_is_decoded_and_latin_1_is_refused_with_its_line() {
        let dir = tempfile::tempdir().expect("tempdir");
        let path = dir.path().join("runyard.yaml");
        fs_err::write(&path, b"\xff\xfea\0:\0").expect("writes");
        assert_eq!(read_text(&path).expect("reads"), "a:");

        fs_err::write(&path, b"a:\n# caf\xe9\n").expect("writes");
        let text = read_text(&path).expect_err("Latin-1").render();
        assert!(text.contains("runyard.yaml`: line 2 is not UTF-8"), "{text}");
    }

    #[test]
    fn file_write_is_atomic() {
        let dir = tempfile::tempdir().expect("tempdir");
        let missing = dir.path().join("no/such/file");
        assert!(write_file_atomically(&missing, "x", 0o644).is_err());
        let path = dir.path().join("a");
        write_file_atomically(&path, "one", 0o644).expect("writes");
        write_file_atomically(&path, "two", 0o644).expect("replaces");
        assert_eq!(read_text(&path).expect("reads"), "two");
        assert_eq!(fs_err::read_dir(dir.path()).expect("lists").count(), 1, "no remains");
    }
}
