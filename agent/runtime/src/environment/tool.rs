//! Finds Python interpreters and installers on this host.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::variables::BuildVariables;
use super::{EnvironmentCache, EnvironmentError, pyenv};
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
/// `requested` is `None`.
pub fn find_python(requested: Option<&str>) -> Result<PythonInterpreter, EnvironmentError> {
    let (search_path, user) = (None, None);
    find_python_for_user(requested, search_path, user)
}

/// Like `find_python`, but only among the interpreters that `user` can run. Root's own may be in a
/// home directory that others cannot access. `search_path` replaces this process's `PATH`.
pub(super) fn find_python_for_user(
    requested: Option<&str>,
    search_path: Option<&str>,
    user: Option<&UnixUser>,
) -> Result<PythonInterpreter, EnvironmentError> {
    let mut names: Vec<String> = Vec::new();
    if let Some(version) = requested {
        let minor: Vec<&str> = version.split('.').take(2).collect();
        names.push(format!("python{}", minor.join(".")));
    }
    names.extend(["python3".to_string(), "python".to_string()]);

    let mut tried = Vec::new();
    for name in names {
        let Some(python) = query_interpreter(&name, search_path, user) else {
            tried.push(format!("{name}: none"));
            continue;
        };
        if requested.is_none_or(|version| matches_version(&python.version, version)) {
            return Ok(python);
        }
        tried.push(format!("{name}: {}", python.version));
    }

    let requested = requested.unwrap_or("3").to_string();
    Err(EnvironmentError::NoPython { wanted: requested, tried: tried.join(", ") })
}

/// `3.11` matches `3.11.7` and not `3.1.1`.
fn matches_version(actual: &str, requested: &str) -> bool {
    actual == requested || actual.strip_prefix(requested).is_some_and(|rest| rest.starts_with('.'))
}

fn query_interpreter(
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

    let output = command.output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let mut lines = text.lines();
    let version = lines.next()?.trim().to_string();
    let path = PathBuf::from(lines.next()?.trim());
    version.starts_with('3').then_some(PythonInterpreter { path, version })
}

/// Finds a program on `PATH`, or behind a pyenv shim there, that `user` can read. Root's own may be
/// in a home directory that others cannot access.
pub(super) fn find_program(
    name: &str,
    variables: &BuildVariables,
    user: Option<&Account>,
) -> Option<PathBuf> {
    let is_readable = |path: &Path| {
        user.is_none_or(|user| user.with_fs_identity(|| File::open(path).is_ok()).unwrap_or(false))
    };

    let on_path = std::env::split_paths(variables.get("PATH")?).map(|dir| dir.join(name));
    let candidates = pyenv::resolve_shims(on_path, variables.get("PYENV_VERSION"));
    let program = candidates.into_iter().find(|path| is_executable(path) && is_readable(path))?;
    // Builds have another working directory.
    std::path::absolute(program).ok()
}

impl EnvironmentCache {
    /// Exports the `uv.lock` in `folder` as a requirements list with versions and hashes. Local
    /// projects appear as `-e ./PATH`. Nothing in the directory is executed or modified.
    pub fn export_uv_lock(&self, folder: &Path) -> Result<String, EnvironmentError> {
        let build_user = self.host.build_user.as_ref();
        let uv =
            self.host.find_program("uv").ok_or(EnvironmentError::NoUv { needed_by: "uv.lock" })?;

        let mut export = Command::new(uv);
        export.args(["export", "--frozen", "--offline", "--quiet"]);
        // Ignore the project's configuration, which could make uv write to any directory on this
        // host.
        export.args(["--no-config", "--no-cache"]);
        if let Some((build_user, home)) = build_user {
            export.uid(build_user.user.uid).gid(build_user.user.gid).env("HOME", home);
        }

        let output = export
            .current_dir(folder)
            .stdin(Stdio::null())
            .output()
            .map_err(|error| EnvironmentError::Lock(error.to_string()))?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(EnvironmentError::Lock(stderr.trim().to_owned()));
        }
        String::from_utf8(output.stdout).map_err(|error| EnvironmentError::Lock(error.to_string()))
    }
}

fn is_executable(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    path.metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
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
