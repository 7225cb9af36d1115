//! Finds Python interpreters and installers on this host.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::{EnvironmentCache, EnvironmentError};
use crate::account::Account;
use crate::spec::UnixUser;

/// A Python interpreter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PythonInterpreter {
    /// The interpreter's real path, after resolving any version manager shim.
    pub path: PathBuf,
    /// The full version, such as `3.11.7`.
    pub version: String,
}

/// Finds an interpreter for a version such as `3.11` or `3.11.7`, or the host's `python3` if
/// `wanted` is `None`.
pub fn find_python(wanted: Option<&str>) -> Result<PythonInterpreter, EnvironmentError> {
    find_python_for_user(wanted, None, None)
}

/// Like `find_python`, but only among the interpreters that `user` can run. Root's own may be in a
/// home directory that others cannot access. `search_path` replaces this process's `PATH`.
pub(super) fn find_python_for_user(
    wanted: Option<&str>,
    search_path: Option<&str>,
    user: Option<&UnixUser>,
) -> Result<PythonInterpreter, EnvironmentError> {
    let mut names: Vec<String> = Vec::new();
    if let Some(w) = wanted {
        let minor: Vec<&str> = w.split('.').take(2).collect();
        names.push(format!("python{}", minor.join(".")));
    }
    names.extend(["python3".to_string(), "python".to_string()]);
    let mut tried = Vec::new();
    for name in names {
        let Some(python) = ask(&name, search_path, user) else {
            tried.push(format!("{name}: none"));
            continue;
        };
        if wanted.is_none_or(|w| matches_version(&python.version, w)) {
            return Ok(python);
        }
        tried.push(format!("{name}: {}", python.version));
    }
    let wanted = wanted.unwrap_or("3").to_string();
    Err(EnvironmentError::NoPython { wanted, tried: tried.join(", ") })
}

/// `3.11` matches `3.11.7` and not `3.1.1`.
fn matches_version(have: &str, wanted: &str) -> bool {
    have == wanted || have.strip_prefix(wanted).is_some_and(|rest| rest.starts_with('.'))
}

fn ask(
    name: &str,
    search_path: Option<&str>,
    user: Option<&UnixUser>,
) -> Option<PythonInterpreter> {
    const SCRIPT: &str =
        "import platform, sys; print(platform.python_version()); print(sys.executable)";
    let mut command = Command::new(name);
    command.args(["-I", "-c", SCRIPT]).stdin(Stdio::null()).stderr(Stdio::null());
    command.envs(search_path.map(|path| ("PATH", path)));
    if let Some(user) = user {
        // Search `PATH` with that user's permissions.
        command.uid(user.uid).gid(user.gid).current_dir("/");
    }
    let out = command.output().ok()?;
    let text = String::from_utf8(out.stdout).ok()?;
    let mut lines = text.lines();
    let version = lines.next()?.trim().to_string();
    let path = PathBuf::from(lines.next()?.trim());
    version.starts_with('3').then_some(PythonInterpreter { path, version })
}

/// Finds a program on `search_path` that `user` can read. Root's own may be in a home directory that
/// others cannot access.
pub(super) fn find_program(
    name: &str,
    search_path: &str,
    user: Option<&Account>,
) -> Option<PathBuf> {
    let reads = |path: &Path| {
        user.is_none_or(|user| user.reading(|| File::open(path).is_ok()).unwrap_or(false))
    };
    let mut candidates = std::env::split_paths(search_path).map(|dir| dir.join(name));
    let found = candidates.find(|path| is_executable(path) && reads(path))?;
    // Builds have another working directory.
    std::path::absolute(found).ok()
}

impl EnvironmentCache {
    /// Exports the `uv.lock` in `folder` as a requirements list with versions and hashes. Local
    /// projects appear as `-e ./PATH`. Nothing in the directory is executed or modified.
    pub fn export_uv_lock(&self, folder: &Path) -> Result<String, EnvironmentError> {
        let builder = self.host.builder.as_ref();
        let uv =
            self.host.find_program("uv").ok_or(EnvironmentError::NoUv { needed_by: "uv.lock" })?;
        let mut export = Command::new(uv);
        export.args(["export", "--frozen", "--offline", "--quiet"]);
        // Ignore the project's configuration, which could make uv write to any directory on this
        // host.
        export.args(["--no-config", "--no-cache"]);
        if let Some((builder, home)) = builder {
            export.uid(builder.user.uid).gid(builder.user.gid).env("HOME", home);
        }
        let out = export
            .current_dir(folder)
            .stdin(Stdio::null())
            .output()
            .map_err(|error| EnvironmentError::Lock(error.to_string()))?;
        if !out.status.success() {
            let said = String::from_utf8_lossy(&out.stderr);
            return Err(EnvironmentError::Lock(said.trim().to_owned()));
        }
        String::from_utf8(out.stdout).map_err(|error| EnvironmentError::Lock(error.to_string()))
    }
}

fn is_executable(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    path.metadata().is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn python_versions_match_by_component() {
        assert!(matches_version("3.11.7", "3.11") && matches_version("3.11.7", "3.11.7"));
        assert!(!matches_version("3.1.1", "3.11") && !matches_version("3.11.7", "3.1"));
    }

    #[test]
    fn a_missing_version_is_named_with_what_was_found() {
        let text = find_python(Some("3.99")).expect_err("no such Python").to_string();
        assert!(text.contains("Python 3.99") && text.contains("python3.99"), "{text}");
    }
}
