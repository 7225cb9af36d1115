//! Reads and writes files in directories that the build user could change.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use runyard_text::{InvalidText, decode_text};

use super::EnvironmentError;

/// Maximum size in bytes of a file that is read. conda's record of a large package has several MB.
const TEXT_BYTES_MAX: u64 = 256 << 20;

/// Replaces a file without following symlinks, which the build user could have left in the
/// directory.
pub(super) fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::create_new(path)?.write_all(bytes),
    }
}

/// Reads a regular file, but not through a symlink.
pub(super) fn read_text(path: &Path) -> io::Result<String> {
    let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
    let file = File::options().read(true).custom_flags(flags).open(path)?;
    if !file.metadata().is_ok_and(|meta| meta.is_file() && meta.len() <= TEXT_BYTES_MAX) {
        return Err(io::Error::other("not a regular file of a reasonable size"));
    }

    let mut bytes = Vec::new();
    file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(decode_text(&bytes).unwrap_or_else(InvalidText::into_lossy))
}

/// Returns the sorted names in a directory, or none if it cannot be read.
pub(super) fn names_in(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<_> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// Returns the name and version of each conda package in an environment.
pub(super) fn conda_packages(environment: &Path) -> Vec<(String, String)> {
    let parse = |file: &String| {
        let (rest, _build) = file.strip_suffix(".json")?.rsplit_once('-')?;
        rest.rsplit_once('-').map(|(name, version)| (name.to_owned(), version.to_owned()))
    };
    names_in(&environment.join("conda-meta")).iter().filter_map(parse).collect()
}

/// Returns the directory for the temporary files of an environment's build.
pub(super) fn scratch_dir(environment: &Path) -> PathBuf {
    environment.with_extension("build")
}

pub(super) fn io_error<'a>(
    operation: &'static str,
    path: &'a Path,
) -> impl FnOnce(io::Error) -> EnvironmentError + 'a {
    move |source| EnvironmentError::Io { operation, path: path.to_path_buf(), source }
}

/// Quotes a string for TOML or YAML.
pub(super) fn quoted(text: &str) -> String {
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        c if c.is_control() => format!("\\u{:04x}", u32::from(c)),
        c => c.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}
