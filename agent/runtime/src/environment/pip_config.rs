//! Reads the host's pip configuration, so that uv can be given the same.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::files::read_text;
use super::variables::BuildVariables;
use crate::account::Account;

/// The options of `pip install` from pip.conf and the `PIP_*` variables, by their long names.
#[derive(Default)]
pub(super) struct PipConfig(BTreeMap<String, String>);

impl PipConfig {
    /// Reads the files with the permissions of `user`. As in pip, a variable overrides the
    /// `[install]` section of any file, which overrides `[global]`.
    pub(super) fn load(variables: &BuildVariables, user: Option<&Account>) -> Self {
        let texts: Vec<String> =
            config_files(variables).iter().filter_map(|path| read_config(path, user)).collect();
        let mut options = BTreeMap::new();
        for section in ["global", "install"] {
            options.extend(texts.iter().flat_map(|text| section_entries(text, section)));
        }

        for (name, value) in &variables.0 {
            let name = name.to_str().and_then(|name| name.strip_prefix("PIP_"));
            if let Some((name, value)) = name.zip(value.to_str().filter(|value| !value.is_empty()))
            {
                options.insert(option_name(name), value.to_owned());
            }
        }
        Self(options)
    }

    pub(super) fn get(&self, option: &str) -> Option<&str> {
        self.0.get(option).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    pub(super) fn list(&self, option: &str) -> Vec<String> {
        self.get(option).unwrap_or_default().split_whitespace().map(str::to_owned).collect()
    }

    pub(super) fn flag(&self, option: &str) -> bool {
        let value = self.get(option).unwrap_or_default().to_lowercase();
        ["1", "y", "yes", "t", "true", "on"].contains(&value.as_str())
    }

    /// Sets pip's variable for each option.
    pub(super) fn export(&self, variables: &mut BuildVariables) {
        for (option, value) in &self.0 {
            variables.set(format!("PIP_{}", option.to_uppercase().replace('-', "_")), value.trim());
        }
    }

    /// Sets uv's variables for the options besides the indexes, unless the host has set them.
    pub(super) fn translate_for_uv(&self, variables: &mut BuildVariables) {
        for (option, name) in [
            ("cert", "SSL_CERT_FILE"),
            ("client-cert", "SSL_CLIENT_CERT"),
            ("proxy", "ALL_PROXY"),
            ("constraint", "UV_CONSTRAINT"),
        ] {
            if self.get(option).is_some() {
                variables.set_default(name, self.list(option).join(" "));
            }
        }
    }
}

/// Reads a configuration file with the permissions of `user`. Returns `None` if it cannot be read.
pub(super) fn read_config(path: &Path, user: Option<&Account>) -> Option<String> {
    let read = || read_text(&path.canonicalize().ok()?).ok();
    user.map_or_else(read, |user| user.with_fs_identity(read).ok()?)
}

/// Returns pip's configuration files, in increasing order of priority.
fn config_files(variables: &BuildVariables) -> Vec<PathBuf> {
    let explicit_file = variables.get("PIP_CONFIG_FILE").map(PathBuf::from);
    if explicit_file.as_deref() == Some(Path::new("/dev/null")) {
        return Vec::new();
    }

    let system_dirs = variables.get("XDG_CONFIG_DIRS").unwrap_or("/etc/xdg").split(':');
    let mut files: Vec<_> = system_dirs.map(|dir| Path::new(dir).join("pip/pip.conf")).collect();
    files.push("/etc/pip.conf".into());
    match explicit_file.filter(|path| path.exists()) {
        Some(explicit_file) => files.push(explicit_file),
        None => {
            files.extend(variables.in_home(".pip/pip.conf"));
            files.extend(variables.config_home().map(|dir| dir.join("pip/pip.conf")));
        }
    }
    files
}

/// Returns the entries of one section of an INI file. A line that is indented more than its entry
/// continues the value.
fn section_entries(text: &str, section: &str) -> Vec<(String, String)> {
    let mut entries: Vec<(String, String)> = Vec::new();
    let mut is_in_section = false;
    let mut entry_indent = None;

    for raw in text.split(['\r', '\n']) {
        let line = raw.trim();
        let indent = raw.len() - raw.trim_start().len();
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }

        if entry_indent.is_some_and(|entry| indent > entry) {
            if let Some((_, value)) = entries.last_mut() {
                value.extend(["\n", line]);
            }
        } else if let Some(name) = line.strip_prefix('[') {
            is_in_section = name.split(']').next() == Some(section);
            entry_indent = None;
        } else if is_in_section && let Some((name, value)) = line.split_once(['=', ':']) {
            entries.push((option_name(name), value.to_owned()));
            entry_indent = Some(indent);
        }
    }
    entries
}

fn option_name(name: &str) -> String {
    name.trim().trim_start_matches("--").to_lowercase().replace('_', "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_may_end_in_either_character() {
        for end in ["\n", "\r\n", "\r"] {
            let entries = section_entries(&format!("[global]{end}pre=1{end}"), "global");
            assert_eq!(entries, [("pre".to_owned(), "1".to_owned())]);
        }
    }

    #[test]
    fn pip_options_follow_the_precedence_of_pip() {
        let home = tempfile::tempdir().expect("a folder");
        let file = home.path().join("pip.conf");
        let text = "[install]\r\nindex_url: http://b\r\n[global]\r\n  index-url = http://a\r\n  \
                    extra-index-url =\r\n    http://c\r\n    # http://x\r\n    http://d\r\n  pre = yes\r\n\
                    [download]\r\nno-index = true\r\n";
        std::fs::write(&file, text).expect("written");
        let mut variables = BuildVariables::default();
        variables.set("PIP_CONFIG_FILE", &file);
        let config = PipConfig::load(&variables, None);
        assert_eq!(config.get("index-url"), Some("http://b"));
        assert_eq!(config.list("extra-index-url"), ["http://c", "http://d"]);
        assert!(config.flag("pre") && !config.flag("no-index"));
        variables.set("PIP_INDEX_URL", "http://e");
        assert_eq!(PipConfig::load(&variables, None).get("index-url"), Some("http://e"));
    }
}
