//! Reads the dependencies from a `pyproject.toml` ([PEP 621](https://peps.python.org/pep-0621/)).

use std::collections::{BTreeMap, BTreeSet};

use runyard_runtime::environment::normalize_package_name as normal;
use serde::Deserialize;

use super::snapshot_reader::lookup;

/// The fields of the `[project]` table that determine what to install.
#[derive(Debug, Deserialize)]
pub(super) struct Project {
    #[serde(default)]
    name: String,
    #[serde(default)]
    dependencies: Vec<String>,
    #[serde(default, rename = "optional-dependencies")]
    extras: BTreeMap<String, Vec<String>>,
    #[serde(default)]
    dynamic: Vec<String>,
    /// The files from which setuptools reads dynamic dependencies.
    #[serde(skip)]
    lists: Vec<String>,
    /// Whether the file declares package indexes for Poetry.
    #[serde(skip)]
    pub(super) has_poetry_sources: bool,
}

impl Project {
    /// Parses a `pyproject.toml`. An error is a message about the file, for the user.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut file: toml::Table =
            toml::from_str(text).map_err(|error| error.message().to_owned())?;
        let project = file
            .remove("project")
            .ok_or("no `[project]` table; use a requirements file or poetry.lock instead")?;
        let mut project: Self =
            project.try_into().map_err(|error: toml::de::Error| error.message().to_owned())?;
        project.has_poetry_sources = lookup(&file, &["tool", "poetry", "source"]).is_some();
        project.lists =
            match lookup(&file, &["tool", "setuptools", "dynamic", "dependencies", "file"]) {
                Some(toml::Value::String(one)) => vec![one.clone()],
                Some(toml::Value::Array(all)) => {
                    all.iter().filter_map(|one| one.as_str().map(str::to_owned)).collect()
                }
                _ => Vec::new(),
            };
        Ok(project)
    }

    /// Returns the requirements files that hold the dynamic dependencies, relative to the project.
    pub(super) fn lists(&self) -> Result<&[String], String> {
        let is_dynamic = self.dynamic.iter().any(|field| field == "dependencies");
        match (is_dynamic, self.lists.is_empty()) {
            (false, _) => Ok(&[]),
            (true, false) => Ok(&self.lists),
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
        let mut all: Vec<&str> = self.dependencies.iter().map(String::as_str).collect();
        let (mut open, mut seen) = (extras.to_vec(), BTreeSet::new());
        open.reverse();
        while let Some(extra) = open.pop() {
            if !seen.insert(normal(extra)) {
                continue;
            }
            let has = |(name, _): &(&String, _)| normal(name) == normal(extra);
            for line in self.extras.iter().find(has).into_iter().flat_map(|(_, lines)| lines) {
                match self.self_referential_extras(line) {
                    Some(more) => open.extend(more),
                    None => all.push(line),
                }
            }
        }
        (all, seen)
    }

    /// Returns the extras of a requirement that refers to the project itself, such as
    /// `own-name[plot]`.
    fn self_referential_extras<'l>(&self, line: &'l str) -> Option<Vec<&'l str>> {
        let (name, rest) = line.split_once('[')?;
        let (extras, _) = rest.split_once(']')?;
        (normal(name) == normal(&self.name)).then(|| extras.split(',').map(str::trim).collect())
    }
}
