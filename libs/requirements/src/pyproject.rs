//! Reads the dependencies from a `pyproject.toml` ([PEP 621](https://peps.python.org/pep-0621/)).

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::snapshot_reader::{lookup, strings};
use super::spec::normalize_package_name;

/// The fields of the `[project]` table that determine what to install.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Project {
    #[serde(default)]
    pub(super) name: String,
    #[serde(default)]
    dependencies: Vec<String>,
    #[serde(default, rename = "optional-dependencies")]
    extras: BTreeMap<String, Vec<String>>,
    #[serde(default)]
    dynamic: Vec<String>,
    /// The files from which setuptools reads dynamic dependencies.
    #[serde(skip)]
    pub(super) dynamic_lists: Vec<String>,
    /// Whether the file declares package indexes for Poetry.
    #[serde(skip)]
    pub(super) has_poetry_sources: bool,
}

impl Project {
    /// Parses a `pyproject.toml`. An error is a message about the file, for the user.
    pub(super) fn parse(file: &toml::Table) -> Result<Self, String> {
        let project = file
            .get("project")
            .ok_or("no `[project]` table; use a requirements file or poetry.lock instead")?;
        let mut project: Self = project
            .clone()
            .try_into()
            .map_err(|error: toml::de::Error| error.message().to_owned())?;

        project.has_poetry_sources = lookup(file, &["tool", "poetry", "source"]).is_some();
        let lists = lookup(file, &["tool", "setuptools", "dynamic", "dependencies", "file"]);
        project.dynamic_lists = strings(lists).map(str::to_owned).collect();
        Ok(project)
    }

    pub(super) fn has_dynamic_extras(&self) -> bool {
        self.dynamic.iter().any(|field| field == "optional-dependencies")
    }

    /// Returns the requirements files that hold the dynamic dependencies, relative to the project.
    pub(super) fn requirement_files(&self) -> Result<&[String], String> {
        let is_dynamic = self.dynamic.iter().any(|field| field == "dependencies");
        match (is_dynamic, self.dynamic_lists.is_empty()) {
            (false, _) => Ok(&[]),
            (true, false) => Ok(&self.dynamic_lists),
            (true, true) => Err("the dependencies are dynamic (computed at build time); use a requirements file instead"
                .to_owned()),
        }
    }

    /// Returns the project's dependencies, including those of `extras`. Unknown extras are ignored,
    /// as in pip. Also returns the normalized names of all extras that this selects.
    pub(super) fn dependencies<'p>(
        &'p self,
        extras: &[&'p str],
    ) -> (Vec<&'p str>, BTreeSet<String>) {
        let mut requirements: Vec<&str> = self.dependencies.iter().map(String::as_str).collect();
        let mut seen = BTreeSet::new();
        let mut pending = extras.to_vec();
        pending.reverse();

        while let Some(extra) = pending.pop() {
            if !seen.insert(normalize_package_name(extra)) {
                continue;
            }
            let is_this_extra = |(name, _): &(&String, _)| {
                normalize_package_name(name) == normalize_package_name(extra)
            };
            for line in
                self.extras.iter().find(is_this_extra).into_iter().flat_map(|(_, lines)| lines)
            {
                match self.self_referential_extras(line) {
                    Some(nested) => pending.extend(nested),
                    None => requirements.push(line),
                }
            }
        }
        (requirements, seen)
    }

    /// Returns the extras of a requirement that refers to the project itself, such as
    /// `own-name[plot]`.
    fn self_referential_extras<'l>(&self, line: &'l str) -> Option<Vec<&'l str>> {
        let (name, rest) = line.split_once('[')?;
        let (extras, _) = rest.split_once(']')?;
        (normalize_package_name(name) == normalize_package_name(&self.name))
            .then(|| extras.split(',').map(str::trim).collect())
    }
}
