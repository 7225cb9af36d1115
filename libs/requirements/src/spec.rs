//! Describes an environment to build, whatever kind of file it came from.
//!
//! The debug form of these types, with their names and field names, is part of the content key.

use std::collections::BTreeMap;

/// Describes a Python environment to build. Its texts may refer to variables as `${NAME}`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EnvironmentSpec {
    /// The requirements to resolve, in pip's format, without comments or continuation lines.
    pub requirements: String,
    /// The constraints, in the same format.
    pub constraints: String,
    /// The required Python version, such as `3.11`. `None` uses the host's `python3`.
    pub python: Option<String>,
    /// The default package index. `None` uses the host's configuration (`PIP_INDEX_URL`, pip.conf).
    pub index: Option<String>,
    /// The packages of a lock file, which are installed without resolving their dependencies.
    pub locked: Vec<LockedPackage>,
    /// The indexes and sources of a `pyproject.toml`, which only uv can apply.
    pub uv: Option<UvSources>,
    /// The conda packages, which are installed before the requirements.
    pub conda: Option<CondaPackages>,
    /// The packages that are built after the others are installed, and can import them.
    pub no_build_isolation: Vec<String>,
    /// Variables of the stage that the build needs. They must not be secrets.
    pub variables: BTreeMap<String, String>,
}

/// A package that a lock file pins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockedPackage {
    /// The requirement in pip's format, with its marker and hashes.
    pub requirement: String,
    /// The index that the package was locked on. `None` stands for the default index.
    pub index: Option<PackageIndex>,
}

/// A package index that a project declares.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct PackageIndex {
    /// The name that selects the variables with its credentials. May be empty.
    pub name: String,
    /// The index's URL.
    pub url: String,
    /// Whether the URL is a plain list of files, as for pip's `--find-links`.
    pub is_flat: bool,
}

/// Where a project's `[tool.uv]` table takes packages from.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UvSources {
    /// The index that replaces the host's default.
    pub default_index: Option<PackageIndex>,
    /// The indexes that are searched before the default, in order.
    pub indexes: Vec<PackageIndex>,
    /// The project's `index-strategy`.
    pub strategy: Option<String>,
    /// The requirements that have an entry in `tables`.
    pub requirements: Vec<String>,
    /// The `[[tool.uv.index]]` and `[tool.uv.sources]` tables, as TOML.
    pub tables: String,
}

/// The conda part of an `environment.yml`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CondaPackages {
    /// The channels, in order of priority.
    pub channels: Vec<String>,
    /// The package specifications, such as `pytorch=*=cpu*`.
    pub packages: Vec<String>,
}

impl EnvironmentSpec {
    /// Returns the names that the spec refers to as `${NAME}`, sorted and without duplicates.
    pub fn referenced_variables(&self) -> Vec<String> {
        // The debug form has the text of every field.
        let text = format!("{self:?}");
        let mut names: Vec<String> = variable_references(&text).map(str::to_owned).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Returns the texts in which a git requirement can follow a branch or a tag.
    pub fn unlocked_texts(&mut self) -> Vec<&mut String> {
        let mut texts = vec![&mut self.requirements, &mut self.constraints];
        if let Some(uv) = &mut self.uv {
            texts.extend(uv.requirements.iter_mut().chain([&mut uv.tables]));
        }
        texts
    }

    /// Returns the normalized names of the packages that the spec lists.
    pub fn package_names(&self) -> impl Iterator<Item = String> {
        let sourced = self.uv.iter().flat_map(|uv| &uv.requirements).map(String::as_str);
        let locked = self.locked.iter().map(|package| package.requirement.as_str());
        let conda = self.conda.iter().flat_map(|conda| &conda.packages);
        let conda = conda.filter_map(|package| package.rsplit("::").next());
        self.requirements
            .lines()
            .chain(sourced)
            .chain(locked)
            .chain(conda)
            .filter_map(requirement_name)
    }
}

/// Returns the names that `text` refers to as `${NAME}`.
pub fn variable_references(text: &str) -> impl Iterator<Item = &str> {
    let names = text.split("${").skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    names.filter(move |name| !name.is_empty() && name.chars().all(is_name_char))
}

/// Normalizes a package name, ignoring case and the kind and number of `-_.` separators.
pub fn normalize_package_name(name: &str) -> String {
    let parts = name.trim().split(['-', '_', '.']).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("-").to_lowercase()
}

/// Returns the normalized name of the package that a requirement installs. Returns `None` for an
/// option, and for a URL or path without `#egg=`.
pub fn requirement_name(requirement: &str) -> Option<String> {
    fn split_name(text: &str) -> (&str, &str) {
        let ends_name = |c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c);
        text.split_at(text.find(ends_name).unwrap_or(text.len()))
    }

    let (mut name, rest) = split_name(requirement.trim_start());
    if rest.starts_with([':', '+', '/', '$']) {
        let (_, egg) = rest.split_once("egg=")?;
        (name, _) = split_name(egg);
    }
    name.starts_with(|c: char| c.is_ascii_alphanumeric()).then(|| normalize_package_name(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requirement_name_is_found_in_every_notation() {
        for (requirement, name) in [
            ("Flash_Attn[x]>=2 ; os_name == 'posix'", Some("flash-attn")),
            ("apex@git+https://host/a@main", Some("apex")),
            ("git+https://host/a@main#egg=Apex&subdirectory=x", Some("apex")),
            ("https://host/a.tar.gz", None),
            ("/srv/package", None),
            ("--only-binary :all:", None),
        ] {
            assert_eq!(requirement_name(requirement).as_deref(), name, "{requirement}");
        }
    }

    #[test]
    fn references_are_found_in_every_field() {
        let spec = EnvironmentSpec {
            requirements: "a @ https://${B}@host/a\n${not a name}".into(),
            index: Some("https://${A}:${B}@host".into()),
            conda: Some(CondaPackages {
                channels: vec!["https://h/t/${C}".into()],
                packages: vec![],
            }),
            ..EnvironmentSpec::default()
        };
        assert_eq!(spec.referenced_variables(), ["A", "B", "C"]);
    }
}
