//! Adds ownership details and a remedy to permission errors.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Extends a permission error with the owner of `path` (or of its nearest accessible ancestor),
/// this process's UID and a remedy. Also explains read-only file systems. Other errors are returned
/// unchanged.
pub fn explain_denied(path: &Path, error: io::Error) -> io::Error {
    let ancestor = path
        .ancestors()
        .map(|ancestor| if ancestor.as_os_str().is_empty() { Path::new(".") } else { ancestor })
        .find_map(|ancestor| Some((ancestor, fs_err::metadata(ancestor).ok()?)));
    let Some((ancestor, metadata)) = ancestor else { return error };

    let display_path = ancestor.display();
    let explanation = match error.kind() {
        ErrorKind::PermissionDenied => {
            let owner = metadata.uid();
            let uid = nix::unistd::geteuid().as_raw();
            let mode = metadata.mode() & 0o7777;
            let remedy = if owner == uid {
                format!("run `chmod -R u+rwX {display_path}`")
            } else {
                format!("run it as uid {owner}, or `chown -R {uid} {display_path}`")
            };
            format!(
                "`{display_path}` is owned by uid {owner} with mode {mode:04o}, but this process runs as uid {uid}: \
                 {remedy}"
            )
        }
        ErrorKind::ReadOnlyFilesystem => {
            format!("`{display_path}` is on a read-only file system; choose another directory")
        }
        _ => return error,
    };

    io::Error::new(error.kind(), format!("{error}; {explanation}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a41_permission_denied_error_names_owner_and_remedy() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("not/there/yet");
        let denied = io::Error::from(ErrorKind::PermissionDenied);
        let text = explain_denied(&path, denied).to_string();
        let shown = folder.path().display().to_string();
        assert!(text.contains(&format!("`{shown}` is owned by uid")), "{text}");
        assert!(text.contains("chmod -R u+rwX"), "it is our own: {text}");
        let foreign = explain_denied(Path::new("/proc/1/x"), ErrorKind::PermissionDenied.into());
        assert!(foreign.to_string().contains("uid 0"), "{foreign}");
        let frozen = explain_denied(&path, ErrorKind::ReadOnlyFilesystem.into()).to_string();
        assert!(frozen.contains("read-only file system"), "{frozen}");
        let other = explain_denied(&path, io::Error::new(ErrorKind::StorageFull, "no room"));
        assert_eq!(other.to_string(), "no room");
    }
}
