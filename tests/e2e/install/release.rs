//! Packages the binary under test as a release.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use super::BINARY;

pub(crate) fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the repository").to_path_buf()
}

/// Returns the output directory of `deploy/release.sh`, built once for all tests in this process.
/// Fails with the reason if a tool is missing.
pub(crate) fn release() -> Result<&'static Path, String> {
    static RELEASE: OnceLock<Result<tempfile::TempDir, String>> = OnceLock::new();
    let made = RELEASE.get_or_init(|| {
        for tool in ["dpkg-deb", "strip", "readelf"] {
            find(tool)?;
        }
        let folder = tempfile::tempdir().expect("a folder");
        let script = repository().join("deploy/release.sh");
        let said = Command::new(script)
            .arg(BINARY)
            .arg(folder.path())
            .env("LEVEL", "1")
            // `.ci/full install` and `.ci/full cross` test these.
            .env("CROSS", "0")
            .env("WHEEL", "0")
            .output()
            .expect("it starts");
        assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
        Ok(folder)
    });
    made.as_ref().map(tempfile::TempDir::path).map_err(Clone::clone)
}

/// Checks that `tool` is on `PATH`.
pub(crate) fn find(tool: &str) -> Result<(), String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_there = std::env::split_paths(&path).any(|folder| folder.join(tool).is_file());
    if is_there { Ok(()) } else { Err(format!("no {tool} here")) }
}
