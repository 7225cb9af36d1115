//! Loads and merges the CLI's configuration files.

use std::path::{Path, PathBuf};

use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use serde::{Deserialize, Serialize};

use crate::paths::CliPaths;

/// The contents of a `config.toml`: either the user's, or a directory's `.runyard/config.toml`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct CliConfig {
    /// The context to use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The default of `--color`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub color: Option<String>,
    /// The default of `--progress`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
    /// A credentials file to use instead of a context, relative to this file. `runyard dev` writes
    /// this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// Whether `credentials` came from a directory's config file. Such a file is untrusted, because
    /// a cloned repository can contain any config. The user's own token must not be sent to the
    /// cluster it names.
    #[serde(skip)]
    pub has_folder_credentials: bool,
}

impl CliConfig {
    /// Loads the user's config and overlays the nearest directory's config on it.
    pub fn load(paths: &CliPaths) -> Result<Self> {
        let user_config = Self::read(&paths.config.join("config.toml"))?;
        match &paths.local_config {
            Some(local_dir) => {
                let folder_config = Self::read(&local_dir.join("config.toml"))?;
                let has_folder_credentials = folder_config.credentials.is_some();
                Ok(Self { has_folder_credentials, ..folder_config }.overlay_on(user_config))
            }
            None => Ok(user_config),
        }
    }

    /// Reads one config file. A missing file yields the empty config.
    pub fn read(path: &Path) -> Result<Self> {
        let text = match fs_err::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self::default());
            }
            Err(error) => {
                return Err(
                    CliError::usage(format!("failed to read `{}`", path.display())).because(error)
                );
            }
        };

        let mut config: Self = toml::from_str(&text).context(CliErrorKind::Usage, || {
            format!("`{}` is not a valid config file", path.display())
        })?;
        if let (Some(file), Some(folder)) = (&config.credentials, path.parent()) {
            config.credentials = Some(folder.join(file));
        }
        Ok(config)
    }

    /// Overlays `self` on `base`. `context` and `credentials` together select the cluster, so
    /// setting either in `self` hides both in `base`.
    fn overlay_on(self, base: Self) -> Self {
        let selects_cluster = self.context.is_some() || self.credentials.is_some();
        let (context, credentials, has_folder_credentials) = if selects_cluster {
            (self.context, self.credentials, self.has_folder_credentials)
        } else {
            (base.context, base.credentials, base.has_folder_credentials)
        };

        Self {
            context,
            credentials,
            has_folder_credentials,
            project: self.project.or(base.project),
            color: self.color.or(base.color),
            progress: self.progress.or(base.progress),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(dir: &Path) -> CliPaths {
        CliPaths {
            config: dir.join("user"),
            cache: dir.join("cache"),
            data: dir.join("data"),
            local_config: Some(dir.join("local")),
        }
    }

    fn write(path: PathBuf, text: &str) {
        fs_err::create_dir_all(path.parent().expect("has a parent")).expect("mkdir");
        fs_err::write(path, text).expect("write");
    }

    #[test]
    fn directory_config_overrides_user_config() {
        let dir = tempfile::tempdir().expect("tempdir");
        write(
            dir.path().join("user/config.toml"),
            "context = 'prod'\nproject = 'a'\ncolor = 'never'",
        );
        write(dir.path().join("local/config.toml"), "credentials = 'dev.toml'\nproject = 'b'");
        let config = CliConfig::load(&paths(dir.path())).expect("reads");
        assert_eq!(config.project.as_deref(), Some("b"));
        assert_eq!(config.color.as_deref(), Some("never"));
        assert_eq!(config.credentials, Some(dir.path().join("local/dev.toml")));
        assert_eq!(config.context, None, "the folder's cluster hides the user's context");
        assert!(config.has_folder_credentials);
        write(dir.path().join("local/config.toml"), "project = 'b'");
        write(dir.path().join("user/config.toml"), "credentials = 'mine.toml'");
        let config = CliConfig::load(&paths(dir.path())).expect("reads");
        assert!(config.credentials.is_some() && !config.has_folder_credentials);
    }

    #[test]
    fn unknown_keys_are_errors_that_name_the_file() {
        let dir = tempfile::tempdir().expect("tempdir");
        write(dir.path().join("local/config.toml"), "kontext = 'x'");
        let error = CliConfig::load(&paths(dir.path())).expect_err("is refused");
        assert_eq!(error.kind, CliErrorKind::Usage);
        let text = error.render();
        assert!(text.contains("local/config.toml") && text.contains("kontext"), "{text}");
    }
}
