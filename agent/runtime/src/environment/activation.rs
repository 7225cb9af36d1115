//! The variables that activating a conda environment sets.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use super::variables::BuildVariables;

/// Variables that describe the activating shell or tool, and not the environment.
const INCIDENTAL: [&str; 9] = [
    "_",
    "PWD",
    "OLDPWD",
    "SHLVL",
    "PS1",
    "LC_ALL",
    "MAMBA_EXE",
    "CONDA_SHLVL",
    "CONDA_PROMPT_MODIFIER",
];

/// The variables that activating a conda environment sets. Empty for a virtual environment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Activation(BTreeMap<String, String>);

impl Activation {
    /// Returns what the output of `env -0` adds to `before`, except for paths below `scratch`.
    pub(super) fn from_difference(before: &BuildVariables, after: &str, scratch: &Path) -> Self {
        let mut added = Self::decode(after);
        for (name, value) in added.0.iter_mut().filter(|(name, _)| is_search_path(name)) {
            let old_dirs: Vec<&str> = before.get(name).unwrap_or_default().split(':').collect();
            let is_new = |dir: &&str| {
                !dir.is_empty() && !old_dirs.contains(dir) && !Path::new(dir).starts_with(scratch)
            };
            *value = value.split(':').filter(is_new).collect::<Vec<_>>().join(":");
        }

        added.0.retain(|name, value| {
            let is_incidental = INCIDENTAL.contains(&name.as_str()) || name.starts_with("RUNYARD_");
            !is_incidental && !value.is_empty() && before.get(name) != Some(value)
        });

        // Otherwise packages in the user's home would take precedence over the environment's.
        added.set("PYTHONNOUSERSITE", "1");
        added
    }

    pub(super) fn decode(text: &str) -> Self {
        let pairs = text.split('\0').filter_map(|pair| pair.split_once('='));
        Self(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    pub(super) fn encode(&self) -> String {
        self.0.iter().map(|(name, value)| format!("{name}={value}\0")).collect()
    }

    /// Adds a variable, such as one from the `variables:` of an `environment.yml`. A search path
    /// goes before the one that is already there.
    pub fn set(&mut self, name: &str, value: &str) {
        let value = match self.0.get(name) {
            Some(old) if is_search_path(name) => format!("{value}:{old}"),
            _ => value.to_owned(),
        };
        self.0.insert(name.to_owned(), value);
    }

    /// Activates the environment in `variables`. Search paths are prepended. Other variables are
    /// replaced, unless `is_fixed` accepts their name.
    pub fn apply(
        &self,
        variables: &mut Vec<(OsString, OsString)>,
        is_fixed: impl Fn(&str) -> bool,
    ) {
        if self.0.contains_key("CONDA_PREFIX") {
            variables.retain(|(name, _)| name != "VIRTUAL_ENV");
        }

        for (name, value) in &self.0 {
            match variables.iter_mut().find(|(existing, _)| existing == name.as_str()) {
                None => variables.push((name.into(), value.into())),
                Some((_, old)) if is_search_path(name) && !old.is_empty() => {
                    *old = [value.as_ref(), old.as_os_str()].join(":".as_ref());
                }
                Some(_) if is_fixed(name) => {}
                Some((_, old)) => *old = value.into(),
            }
        }
    }
}

fn is_search_path(name: &str) -> bool {
    let lists = ["PATH", "PYTHONPATH", "CPATH", "PKG_CONFIG_PATH", "CMAKE_PREFIX_PATH"];
    lists.contains(&name) || name.ends_with("LIBRARY_PATH") || name.ends_with("INCLUDE_PATH")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn activation_prepends_search_paths_and_keeps_the_variables_of_the_stage() {
        let before = BuildVariables::from_pairs(&[("PATH", "/bin"), ("HOME", "/s")]);
        let after = "PATH=/e/bin:/s/condabin:/bin\0HOME=/s\0PWD=/s\0CONDA_PREFIX=/e\0\
                     LD_LIBRARY_PATH=/e/lib:\0CC=cc\0CUDA_HOME=/e\0";
        let activation = Activation::from_difference(&before, after, Path::new("/s"));
        assert_eq!(Activation::decode(&activation.encode()), activation);
        let stage =
            [("PATH", "/own"), ("CC", "own"), ("CUDA_HOME", "/host"), ("VIRTUAL_ENV", "/e")];
        let mut variables = stage.map(|(name, value)| (name.into(), value.into())).to_vec();
        activation.apply(&mut variables, |name| name == "CC");
        variables.sort();
        let expected = [
            ("CC", "own"),
            ("CONDA_PREFIX", "/e"),
            ("CUDA_HOME", "/e"),
            ("LD_LIBRARY_PATH", "/e/lib"),
            ("PATH", "/e/bin:/own"),
            ("PYTHONNOUSERSITE", "1"),
        ];
        assert_eq!(variables, expected.map(|(name, value)| (name.into(), value.into())));
    }
}
