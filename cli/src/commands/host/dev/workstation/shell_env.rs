//! Keeps the starting shell's Python environment out of the workstation. Otherwise the stages of
//! every later project would silently use it.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

/// The variables that stages inherit and that can point into an environment.
const SEARCH_PATHS: [&str; 9] = [
    "PATH",
    "LD_LIBRARY_PATH",
    "LIBRARY_PATH",
    "CPATH",
    "C_INCLUDE_PATH",
    "CPLUS_INCLUDE_PATH",
    "CUDA_HOME",
    "CUDA_PATH",
    "JAVA_HOME",
];

/// Deactivates a venv and a conda environment for `command`. Conda's `base` stays in the search
/// paths, because it is the user's default Python.
pub(super) fn deactivate_python(
    command: &mut Command,
    variable: impl Fn(&str) -> Option<OsString>,
) {
    let is_base = variable("CONDA_DEFAULT_ENV").is_some_and(|name| name == "base");
    let prefixes = [variable("VIRTUAL_ENV"), variable("CONDA_PREFIX").filter(|_| !is_base)];
    let is_active = |dir: &PathBuf| {
        prefixes.iter().flatten().any(|prefix| !prefix.is_empty() && dir.starts_with(prefix))
    };

    for name in SEARCH_PATHS {
        let Some(value) = variable(name) else { continue };
        match std::env::join_paths(std::env::split_paths(&value).filter(|dir| !is_active(dir))) {
            Ok(rest) if !rest.is_empty() => command.env(name, rest),
            _ => command.env_remove(name),
        };
    }
    for name in ["VIRTUAL_ENV", "CONDA_PREFIX", "CONDA_DEFAULT_ENV", "CONDA_SHLVL"] {
        command.env_remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn active_environments_leave_the_path_except_conda_base() {
        for (conda, expected) in [("torch", "/v2/bin:/bin"), ("base", "/c/bin:/v2/bin:/bin")] {
            let mut command = Command::new("true");
            deactivate_python(&mut command, |name| match name {
                "PATH" => Some("/v/bin:/c/bin:/v2/bin:/bin".into()),
                "VIRTUAL_ENV" => Some("/v".into()),
                "CONDA_PREFIX" => Some("/c".into()),
                "CONDA_DEFAULT_ENV" => Some(conda.into()),
                _ => None,
            });
            let values: Vec<_> = command.get_envs().filter_map(|(_, value)| value).collect();
            assert_eq!(values, [expected]);
        }
    }
}
