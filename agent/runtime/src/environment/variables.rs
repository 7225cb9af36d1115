//! The environment variables of a build.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::path::PathBuf;

use runyard_requirements::variable_references;

/// Environment variables, which may hold credentials.
#[derive(Clone, Default)]
pub(super) struct BuildVariables(pub(super) BTreeMap<OsString, OsString>);

impl fmt::Debug for BuildVariables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BuildVariables({})", self.0.len())
    }
}

impl BuildVariables {
    /// Returns a variable's value, unless it is empty or not text.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(OsStr::new(name))?.to_str().filter(|value| !value.is_empty())
    }

    pub(super) fn set(&mut self, name: impl AsRef<OsStr>, value: impl AsRef<OsStr>) {
        self.0.insert(name.as_ref().to_owned(), value.as_ref().to_owned());
    }

    /// Sets a variable unless it has a value.
    pub(super) fn set_default(&mut self, name: &str, value: impl AsRef<OsStr>) {
        if self.get(name).is_none() {
            self.set(name, value);
        }
    }

    pub(super) fn remove(&mut self, names: &[&str]) {
        for name in names {
            self.0.remove(OsStr::new(name));
        }
    }

    /// Returns the directory `name` below `$HOME`.
    pub(super) fn in_home(&self, name: &str) -> Option<PathBuf> {
        self.get("HOME").map(|home| PathBuf::from(home).join(name))
    }

    /// Returns the user's configuration directory.
    pub(super) fn config_home(&self) -> Option<PathBuf> {
        self.get("XDG_CONFIG_HOME").map(PathBuf::from).or_else(|| self.in_home(".config"))
    }

    /// Replaces each `${NAME}` whose variable is set. Others stay, as in pip.
    pub(super) fn expand(&self, text: &str) -> String {
        let names: std::collections::BTreeSet<&str> = variable_references(text).collect();
        names.into_iter().fold(text.to_owned(), |text, name| match self.get(name) {
            Some(value) => text.replace(&format!("${{{name}}}"), value),
            None => text,
        })
    }
}

#[cfg(test)]
impl BuildVariables {
    pub(super) fn from_pairs(pairs: &[(&str, &str)]) -> Self {
        Self(pairs.iter().map(|(name, value)| (name.into(), value.into())).collect())
    }
}
