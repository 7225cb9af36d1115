//! Cache scopes, which keep untrusted code from changing the caches that other stages read.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::private_indexes::withhold_from_host_process;
use super::variables::BuildVariables;
use crate::account::Account;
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
    /// Moves a build step's caches to the throwaway home. Also hides the agent's own variables
    /// and credentials, because packages can run code while they are installed.
    pub(super) fn confine(&self, variables: &mut BuildVariables, user: Option<&Account>) {
        // First, while the variables still lead to the node's files.
        withhold_from_host_process(variables, user);
        variables.0.retain(|name, _| {
            let is_passed = host_environment().iter().any(|(passed, _)| passed == name);
            let prefixes = ["PIP_", "UV_", "CONDA", "MAMBA_", "POETRY_HTTP_BASIC_"];
            let is_passed = is_passed || name == "GIT_CONFIG_NOSYSTEM" || name == "GIT_SSH_COMMAND";
            is_passed || prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix))
        });
        variables.remove(&["MAMBA_ROOT_PREFIX"]);
        variables.set("CONDA_PKGS_DIRS", self.home.join(".cache/conda"));
        variables.0.extend(private_cache_variables(&self.home));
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
