//! The dependencies that a `pyproject.toml` names ([PEP 621](https://peps.python.org/pep-0621/)).

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// The `[project]` table, as far as it says what to install.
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
    /// Where setuptools finds dynamic dependencies.
    #[serde(skip)]
    lists: Vec<String>,
}

impl Project {
    /// Reads the file's text. An error is a sentence about the file.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut file: toml::Table =
            toml::from_str(text).map_err(|error| error.message().to_owned())?;
        let project = file
            .remove("project")
            .ok_or("it has no `[project]` table; name a requirements file instead")?;
        let mut project: Self =
            project.try_into().map_err(|error: toml::de::Error| error.message().to_owned())?;
        let mut at = file.get("tool");
        for key in ["setuptools", "dynamic", "dependencies", "file"] {
            at = at.and_then(|table| table.get(key));
        }
        project.lists = match at {
            Some(toml::Value::String(one)) => vec![one.clone()],
            Some(toml::Value::Array(all)) => {
                all.iter().filter_map(|one| one.as_str().map(str::to_owned)).collect()
            }
            _ => Vec::new(),
        };
        Ok(project)
    }

    /// The lists of requirements, relative to the project, that its dependencies are kept in.
    pub(super) fn lists(&self) -> Result<&[String], String> {
        let is_dynamic = self.dynamic.iter().any(|field| field == "dependencies");
        match (is_dynamic, self.lists.is_empty()) {
            (false, _) => Ok(&[]),
            (true, false) => Ok(&self.lists),
            (true, true) => Err("its dependencies are made up when it is built; name a \
                                 requirements file instead"
                .to_owned()),
        }
    }

    /// What it needs, and what it needs for these extras. An extra that it does not have brings
    /// nothing, as with pip.
    pub(super) fn dependencies<'p>(&'p self, extras: &[&'p str]) -> Vec<&'p str> {
        let mut all: Vec<&str> = self.dependencies.iter().map(String::as_str).collect();
        let (mut open, mut seen) = (extras.to_vec(), BTreeSet::new());
        open.reverse();
        while let Some(extra) = open.pop() {
            if !seen.insert(normal(extra)) {
                continue;
            }
            let has = |(name, _): &(&String, _)| normal(name) == normal(extra);
            for line in self.extras.iter().find(has).into_iter().flat_map(|(_, lines)| lines) {
                match self.own_extras(line) {
                    Some(more) => open.extend(more),
                    None => all.push(line),
                }
            }
        }
        all
    }

    /// The extras of a line that names the project itself: `own-name[plot]`.
    fn own_extras<'l>(&self, line: &'l str) -> Option<Vec<&'l str>> {
        let (name, rest) = line.split_once('[')?;
        let (extras, _) = rest.split_once(']')?;
        (normal(name) == normal(&self.name)).then(|| extras.split(',').map(str::trim).collect())
    }
}

/// Names are equal but for case and the kind and number of `-_.` between their parts.
fn normal(name: &str) -> String {
    let parts = name.trim().split(['-', '_', '.']).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("-").to_lowercase()
}
