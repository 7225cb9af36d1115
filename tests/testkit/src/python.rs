//! Finds the Python interpreter behind a version manager's wrapper script.
//!
//! The `python3` of pyenv or asdf starts a dozen shells first, which costs more than most of the
//! tests' scripts do.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// Returns the interpreter that `python3` starts, or that name if it does not start.
pub fn python3() -> &'static Path {
    static INTERPRETER: LazyLock<PathBuf> = LazyLock::new(|| {
        let output = Command::new("python3")
            .args(["-c", "import sys; print(sys.executable, end='')"])
            .output();
        let path = output.ok().and_then(|output| String::from_utf8(output.stdout).ok());
        path.filter(|path| !path.is_empty()).unwrap_or_else(|| "python3".into()).into()
    });
    &INTERPRETER
}

/// Returns `PATH` with the directory of [`python3`] before that of its wrapper.
pub fn path_with_python() -> OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs: Vec<PathBuf> = std::env::split_paths(&path).collect();
    if let Some(first) = dirs.iter().position(|dir| dir.join("python3").exists())
        && let Some(dir) =
            python3().parent().filter(|dir| dir.is_absolute() && **dir != dirs[first])
    {
        dirs.insert(first, dir.to_owned());
    }
    std::env::join_paths(dirs).unwrap_or(path)
}
