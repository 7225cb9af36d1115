//! Passes a container's environment variables through the stdin of the engine's client.
//!
//! The client's own environment is unsuitable: the client is a host process, and must not act on a
//! container's `LD_PRELOAD`. Its command line is unsuitable too, because the client may write that
//! to disk.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;

use crate::secrets::{StageSecrets, create_secret_memfd};

/// Returns an in-memory file with the variables and secrets as shell `export` lines. Returns `None`
/// if `variables` is empty, in which case secrets are passed in the environment.
pub(super) fn export_file(
    variables: &[(OsString, OsString)],
    secrets: &StageSecrets,
) -> io::Result<Option<OwnedFd>> {
    if variables.is_empty() {
        return Ok(None);
    }

    let mut text = Vec::new();
    for (name, value) in variables {
        push_export_line(&mut text, name.as_bytes(), value.as_bytes());
    }
    for pair in secrets.pairs() {
        let equals = pair.iter().position(|byte| *byte == b'=').unwrap_or(pair.len());
        push_export_line(&mut text, &pair[..equals], pair.get(equals + 1..).unwrap_or_default());
    }
    create_secret_memfd(text).map(Some)
}

/// Appends a shell line that exports one variable, with the value quoted.
pub(crate) fn push_export_line(text: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    text.extend_from_slice(b"export ");
    text.extend_from_slice(name);
    text.extend_from_slice(b"='");
    let parts: Vec<&[u8]> = value.split(|byte| *byte == b'\'').collect();
    text.extend(parts.join(&br"'\''"[..]));
    text.extend_from_slice(b"'\n");
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn container_env_values_survive_shell_quoting() {
        let values = ["plain", "a b", "it's", "$(id) `id` \\ \"x\"", "two\nlines\n\n", "", "ä=é"];
        let inner: Vec<(OsString, OsString)> =
            values.iter().enumerate().map(|(n, v)| (format!("V{n}").into(), v.into())).collect();
        let secrets = StageSecrets::encode(&[("S".into(), "p'w\nd".into())]);
        let secrets = StageSecrets::read(&secrets[..]).expect("read");
        let input = export_file(&inner, &secrets).expect("made").expect("there are some");
        let shown = r#"eval "$(cat)"; printf '%s|' "$V0" "$V1" "$V2" "$V3" "$V4" "$V5" "$V6" "$S""#;
        let out = Command::new("sh").args(["-c", shown]).stdin(input).output().expect("run");
        let want = values.iter().chain(&["p'w\nd"]).map(|v| format!("{v}|")).collect::<String>();
        assert_eq!(String::from_utf8_lossy(&out.stdout), want);
        assert!(super::export_file(&[], &secrets).expect("fine").is_none());
    }
}
