//! Recognizes the package indexes that have credentials, and keeps the node's from a fork's code.
//!
//! A withheld login is replaced by a placeholder. If the index were removed instead, the installers
//! would look for its packages on a public one.

use std::ffi::OsString;
use std::path::PathBuf;

use runyard_requirements::uv_toml_authenticated_urls;
use runyard_text::WITHHELD;

use super::credentials::{is_credential_name, is_installer_variable};
use super::pip_config::{PipConfig, read_config};
use super::variables::BuildVariables;
use super::{BuildSecrets, EnvironmentError};
use crate::account::Account;

/// What precedes a token in a URL: a query, or the path of a conda token.
const TOKEN_PREFIXES: [&str; 2] = ["?", "/t/"];

/// The host of PyTorch's indexes. Only PyTorch publishes there, but also old copies of other packages.
pub(super) const PYTORCH_HOST: &str = "download.pytorch.org";

/// The credentials that the form of an index's URL does not show.
#[derive(Default)]
pub(super) struct IndexCredentials {
    login_hosts: Vec<String>,
    /// Whether `.netrc` or pip's keyring may have a login for any other host.
    has_default_login: bool,
    secrets: Vec<String>,
}

impl IndexCredentials {
    /// Reads `.netrc` with the permissions of `user`.
    pub(super) fn load(
        variables: &BuildVariables,
        user: Option<&Account>,
        secrets: Option<&BuildSecrets>,
    ) -> Self {
        let file = variables.get("NETRC").map(PathBuf::from);
        let file = file.or_else(|| variables.in_home(".netrc"));
        let netrc = file.and_then(|file| read_config(&file, user)).unwrap_or_default();
        let lines = netrc.lines().filter(|line| !line.trim_start().starts_with('#'));
        let words: Vec<_> = lines.flat_map(str::split_whitespace).collect();
        let machines = words.windows(2).filter(|pair| pair[0] == "machine");
        let has_default_entry = words.windows(3).any(|entry| {
            matches!(entry, ["default", "login" | "password", value] if *value != "anonymous")
        });
        // The `subprocess` provider needs a user in the URL, which shows that the index is private.
        let has_keyring =
            PipConfig::load(variables, user).get("keyring-provider") == Some("import");

        let secrets = secrets.into_iter().flat_map(|secrets| &secrets.values);
        let secrets = secrets.map(|(_, value)| value.trim().to_owned());
        Self {
            login_hosts: machines.map(|pair| pair[1].replace('"', "")).collect(),
            has_default_login: has_default_entry || has_keyring,
            secrets: secrets.filter(|value| !value.is_empty()).collect(),
        }
    }

    /// Adds the indexes for which the `uv.toml` texts in `files` demand a login.
    pub(super) fn with_uv_files(mut self, files: &[Option<String>]) -> Self {
        let urls = files.iter().flatten().flat_map(|text| uv_toml_authenticated_urls(text));
        self.login_hosts.extend(urls.map(|url| host_of(&url).to_owned()));
        self
    }

    /// Returns whether the index at `url` may have credentials.
    pub(super) fn is_private(&self, url: &str) -> bool {
        let is_public =
            !url.starts_with("http") || ["pypi.org", PYTORCH_HOST].contains(&host_of(url));
        self.has_own_login(url) || (self.has_default_login && !is_public)
    }

    /// Returns whether the index at `url` has credentials of its own, or lacks those that it should have.
    pub(super) fn has_own_login(&self, url: &str) -> bool {
        let has_login = url.contains('@')
            || TOKEN_PREFIXES.iter().any(|prefix| url.contains(prefix))
            || self.login_hosts.iter().any(|host| host.eq_ignore_ascii_case(host_of(url)))
            || self.secrets.iter().any(|secret| url.contains(secret.as_str()));
        lacks_credentials(url) || (has_login && url.contains("://") && !url.starts_with("file:"))
    }

    /// Returns whether the node may store a login for `url`, which the URL does not show.
    pub(super) fn has_stored_login(&self, url: &str) -> bool {
        !Self::default().is_private(url) && self.is_private(url)
    }

    /// Returns `text` with the placeholder for the credentials of each URL.
    fn withhold(&self, text: &str) -> String {
        let words = text.split_whitespace().map(|word| match word.split_once("://") {
            Some((scheme, rest)) if self.is_private(word) => {
                let mut rest = rest.rsplit('@').next().unwrap_or_default();
                for prefix in TOKEN_PREFIXES {
                    rest = rest.split(prefix).next().unwrap_or_default();
                }
                format!("{scheme}://{WITHHELD}@{rest}")
            }
            _ => word.to_owned(),
        });
        words.collect::<Vec<_>>().join(" ")
    }
}

/// Returns whether the credentials of `url` were withheld, or are in a variable that is not set.
pub(super) fn lacks_credentials(url: &str) -> bool {
    url.contains(WITHHELD) || url.contains("${")
}

/// Returns the host of `url`, which can be shown without revealing a credential.
pub(super) fn host_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let rest = rest.rsplit('@').next().unwrap_or_default();
    rest.split([':', '/', '?']).next().unwrap_or_default()
}

/// Returns the refusal of a build that lacks the credentials for the index at `url`.
pub(super) fn missing_credentials(url: &str) -> EnvironmentError {
    EnvironmentError::PrivateIndex(format!(
        "this build has no credentials for the package index {}, and will not take its packages from \
         another. A fork's run gets none: push its commit to a branch of the repository. A branch's run \
         gets the secrets that `runyard repos set NAME --branch-secret SECRET` allows",
        host_of(url)
    ))
}

/// Removes the credentials from the installers' variables. pip's options become variables too, so that
/// it reads no file of the node, and git gets neither the node's configuration nor its SSH keys.
pub(super) fn withhold_from_host_process(variables: &mut BuildVariables, user: Option<&Account>) {
    let credentials = IndexCredentials::load(variables, user, None);
    PipConfig::load(variables, user).export(variables);
    withhold_from_variables(variables, &credentials);
    variables.set("PIP_CONFIG_FILE", "/dev/null");
    variables.set("PIP_KEYRING_PROVIDER", "disabled");
    variables.set("UV_KEYRING_PROVIDER", "disabled");
    variables.set("GIT_CONFIG_NOSYSTEM", "1");
    variables.set("GIT_SSH_COMMAND", "false");
}

fn withhold_from_variables(variables: &mut BuildVariables, credentials: &IndexCredentials) {
    variables.0.retain(|name, value| {
        let (name, text) = (name.to_string_lossy(), value.to_string_lossy().into_owned());
        if !is_installer_variable(&name) {
            return true;
        }

        let is_login = name.ends_with("_USERNAME") || name.ends_with("_PASSWORD");
        if is_login {
            *value = WITHHELD.into();
        } else if text.contains("://") {
            *value = credentials.withhold(&text).into();
        }
        is_login || !(is_credential_name(&name) || name.ends_with("_CLIENT_CERT"))
    });
}

/// Returns the host's variables for a fork's stage. `user` is the stage user, if there is one.
pub fn without_index_credentials(
    variables: Vec<(OsString, OsString)>,
    is_container: bool,
    user: Option<&Account>,
) -> Vec<(OsString, OsString)> {
    let mut variables = BuildVariables(variables.into_iter().collect());
    if is_container {
        withhold_from_variables(&mut variables, &IndexCredentials::default());
    } else {
        withhold_from_host_process(&mut variables, user);
    }

    // The stage's own pip would skip an index that refuses it, and use the others.
    let indexes = ["PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL"];
    if indexes.iter().filter_map(|name| variables.get(name)).any(lacks_credentials) {
        variables.set("PIP_NO_INDEX", "1");
    }
    variables.0.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn netrc_hosts_are_read_as_python_reads_them() {
        let home = tempfile::tempdir().expect("a folder");
        let text = "# machine old login a\r\nmachine\t\"corp\"\r\n\tlogin ci\r\n";
        std::fs::write(home.path().join(".netrc"), text).expect("written");
        let mut variables = BuildVariables::default();
        variables.set("HOME", home.path());
        let credentials = IndexCredentials::load(&variables, None, None);
        assert!(credentials.is_private("https://Corp:8443/simple"));
        assert!(!credentials.is_private("https://old/simple"));

        std::fs::write(home.path().join(".netrc"), "default login ci").expect("written");
        let credentials = IndexCredentials::load(&variables, None, None);
        assert!(credentials.is_private("https://old/simple"));
        assert!(!credentials.is_private("https://pypi.org/simple"));

        std::fs::write(home.path().join(".netrc"), "default login anonymous").expect("written");
        assert!(!IndexCredentials::load(&variables, None, None).is_private("https://old/simple"));
    }

    #[test]
    fn index_with_its_login_in_a_keyring_is_private() {
        let file = "[[index]]\nurl = 'https://corp/s'\nauthenticate = 'always'\n\
                    [[index]]\nurl = 'https://mirror/s'";
        let credentials = IndexCredentials::default().with_uv_files(&[Some(file.into())]);
        assert!(credentials.has_stored_login("https://corp/s"));
        assert!(credentials.is_private("https://user@other/s"));
        assert!(!credentials.is_private("https://mirror/s"));

        let host = BuildVariables::from_pairs(&[
            ("PIP_CONFIG_FILE", "/dev/null"),
            ("PIP_KEYRING_PROVIDER", "import"),
            ("PIP_EXTRA_INDEX_URL", "https://corp/s"),
        ]);
        let is_container = false;
        let stage = without_index_credentials(host.0.into_iter().collect(), is_container, None);
        let stage = BuildVariables(stage.into_iter().collect());
        assert_eq!(stage.get("PIP_NO_INDEX"), Some("1"));
        for name in ["PIP_KEYRING_PROVIDER", "UV_KEYRING_PROVIDER"] {
            assert_eq!(stage.get(name), Some("disabled"), "{name}");
        }
    }

    #[test]
    fn fork_stage_gets_no_index_credentials() {
        let home = tempfile::tempdir().expect("a folder");
        let pip_conf = home.path().join("pip.conf");
        let text = "[global]\nindex-url = https://ci:s3cret@a/simple\ntimeout = 9\n";
        std::fs::write(&pip_conf, text).expect("written");
        std::fs::write(home.path().join(".netrc"), "machine b login ci").expect("written");
        let mut host = BuildVariables::from_pairs(&[
            ("PIP_EXTRA_INDEX_URL", "https://b/s https://c/s?k=s3cret https://public/s"),
            ("CONDA_CHANNELS", "https://d/t/s3cret/main"),
            ("UV_INDEX_CORP_PASSWORD", "s3cret"),
            ("UV_PUBLISH_TOKEN", "s3cret"),
        ]);
        host.set("HOME", home.path());
        host.set("PIP_CONFIG_FILE", &pip_conf);

        let is_container = false;
        let stage = without_index_credentials(host.0.into_iter().collect(), is_container, None);
        assert!(!format!("{stage:?}").contains("s3cret"), "{stage:?}");
        let stage = BuildVariables(stage.into_iter().collect());
        let extra = "https://runyard-withheld@b/s https://runyard-withheld@c/s https://public/s";
        for (name, value) in [
            ("PIP_INDEX_URL", "https://runyard-withheld@a/simple"),
            ("PIP_EXTRA_INDEX_URL", extra),
            ("PIP_CONFIG_FILE", "/dev/null"),
            ("PIP_TIMEOUT", "9"),
            ("PIP_NO_INDEX", "1"),
        ] {
            assert_eq!(stage.get(name), Some(value), "{name}");
        }
    }
}
