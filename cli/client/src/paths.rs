//! Locates the CLI's configuration, cache and data directories.

use std::path::{Path, PathBuf};

/// The CLI's configuration, cache and data directories.
#[derive(Debug, Clone)]
pub struct CliPaths {
    /// `$XDG_CONFIG_HOME/runyard`.
    pub config: PathBuf,
    /// `$XDG_CACHE_HOME/runyard`.
    pub cache: PathBuf,
    /// `$XDG_DATA_HOME/runyard`.
    pub data: PathBuf,
    /// The `.runyard` directory in the working directory or its nearest ancestor that has one.
    pub local_config: Option<PathBuf>,
}

impl CliPaths {
    /// Derives the paths from `HOME`, the XDG variables and the working directory.
    pub fn from_environment() -> Self {
        let absolute_path_var = |name: &str| {
            std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute())
        };
        let home = absolute_path_var("HOME").unwrap_or_else(|| PathBuf::from("/"));
        let config = absolute_path_var("XDG_CONFIG_HOME").unwrap_or_else(|| home.join(".config"));
        let cache = absolute_path_var("XDG_CACHE_HOME").unwrap_or_else(|| home.join(".cache"));
        let data = absolute_path_var("XDG_DATA_HOME").unwrap_or_else(|| home.join(".local/share"));
        let local = std::env::current_dir().ok().and_then(|dir| find_local_config_dir(&dir));
        let [config, cache, data] = [config, cache, data].map(|base| base.join("runyard"));
        Self { config, cache, data, local_config: local }
    }
}

/// Finds the nearest `.runyard` that contains a `config.toml`. The search stops at a repository
/// root.
fn find_local_config_dir(dir: &Path) -> Option<PathBuf> {
    for folder in dir.ancestors() {
        let local = folder.join(".runyard");
        if local.join("config.toml").is_file() {
            return Some(local);
        }
        if folder.join(".git").exists() {
            return None;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_search_stops_at_repository_root() {
        let dir = tempfile::tempdir().expect("tempdir");
        let repo = dir.path().join("repo/src/deep");
        fs_err::create_dir_all(&repo).expect("mkdir");
        fs_err::create_dir_all(dir.path().join(".runyard")).expect("mkdir");
        fs_err::write(dir.path().join(".runyard/config.toml"), "").expect("write");
        assert_eq!(find_local_config_dir(&repo), Some(dir.path().join(".runyard")));
        fs_err::create_dir_all(dir.path().join("repo/.git")).expect("mkdir");
        assert_eq!(find_local_config_dir(&repo), None);
        fs_err::create_dir_all(dir.path().join("repo/.runyard")).expect("mkdir");
        fs_err::write(dir.path().join("repo/.runyard/config.toml"), "").expect("write");
        assert_eq!(find_local_config_dir(&repo), Some(dir.path().join("repo/.runyard")));
    }
}
