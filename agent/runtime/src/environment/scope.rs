//! Cache scopes, which keep untrusted code from changing the caches that other stages read.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::workspace::host_environment;

/// Separates the environments of untrusted code from all others.
#[derive(Debug, Clone)]
pub struct CacheScope {
    /// Environments are shared only between requests with the same name.
    pub name: String,
    /// A throwaway home directory for the build, which the build user can write.
    pub home: PathBuf,
}

impl CacheScope {
    /// Moves a build step's caches to the throwaway home. Also hides the agent's own variables,
    /// because packages can run code while they are installed.
    pub(super) fn confine(&self, command: &mut Command) {
        for (name, _) in std::env::vars_os() {
            let is_passed = host_environment().iter().any(|(passed, _)| *passed == name);
            if !is_passed && !name.to_string_lossy().starts_with("UV_") {
                command.env_remove(name);
            }
        }
        command.envs(private_cache_variables(&self.home)).current_dir(&self.home);
    }
}

/// Returns the variables that put the caches of pip, uv, Hugging Face, PyTorch and other tools
/// below `home`, whatever the host's variables and configuration files say.
pub fn private_cache_variables(home: &Path) -> [(OsString, OsString); 4] {
    [
        ("HOME", home.to_path_buf()),
        ("HF_HOME", home.join(".cache/huggingface")),
        ("PIP_CACHE_DIR", home.join(".cache/pip")),
        ("UV_CACHE_DIR", home.join(".cache/uv")),
    ]
    .map(|(name, path)| (name.into(), path.into()))
}
