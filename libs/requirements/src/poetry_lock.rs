//! Reads a `poetry.lock`, and selects what a plain `poetry install` would: every group that is not
//! optional, and no extra.

use toml::{Table, Value};

use super::poetry_graph::{any_of_markers, evaluate_extra_terms, markers_from_graph};
use super::reader::RequirementsReader;
use super::requirement_lines::{folder_of, resolve_path};
use super::snapshot_reader::{items, lookup, strings, text_of};
use super::spec::{LockedPackage, PackageIndex, normalize_package_name, requirement_name};

/// Reads the lock file at `path`, with the `pyproject.toml` next to it.
pub(super) fn read(reader: &mut RequirementsReader<'_>, path: &str) -> Result<(), String> {
    let folder = folder_of(path);
    let lock = reader.files.toml(path)?;
    let project = reader.files.toml(&resolve_path(folder, "pyproject.toml")?)?;
    let packages: Vec<&Table> = items(lock.get("package")).filter_map(Value::as_table).collect();
    let version = lookup(&lock, &["metadata", "lock-version"]).and_then(Value::as_str);
    let roots = direct_dependencies(&project);
    check_is_current(&project, &roots, &packages)?;

    let selected = match version.unwrap_or("unknown") {
        "1.1" | "2.0" if !roots.is_empty() || packages.is_empty() => {
            markers_from_graph(&roots, &packages)?
        }
        version if version.starts_with("2.") && version != "2.0" => packages
            .iter()
            .filter_map(|package| Some((*package, recorded_marker(package, &project)?)))
            .collect(),
        version => {
            return Err(format!(
                "cannot read lock version {version} of this project; run `poetry lock` with Poetry 2, or \
                 use the output of `poetry export` as a requirements file"
            ));
        }
    };

    reader.add_source_dir(folder)?;
    for (package, marker) in selected {
        let source = package.get("source").and_then(Value::as_table);
        match source.filter(|source| text_of(source, "type") == Some("directory")) {
            Some(source) => reader.add_source_dir(&resolve_path(
                folder,
                text_of(source, "url").unwrap_or_default(),
            )?)?,
            None => reader.collected.spec.locked.push(locked_package(&lock, package, &marker)?),
        }
    }
    Ok(())
}

fn is_optional_group(project: &Table, group: &str) -> bool {
    let groups = lookup(project, &["tool", "poetry", "group"]).and_then(Value::as_table);
    groups.into_iter().flatten().any(|(name, table)| {
        normalize_package_name(name) == normalize_package_name(group)
            && table.get("optional").and_then(Value::as_bool) == Some(true)
    })
}

/// Returns the entries of `[tool.poetry]`'s dependency tables for the selected groups.
fn direct_dependencies(project: &Table) -> Vec<(&String, &Value)> {
    let poetry = |key| lookup(project, &["tool", "poetry", key]);
    let groups = poetry("group").and_then(Value::as_table).into_iter().flatten();
    let groups = groups.filter(|(name, _)| !is_optional_group(project, name));
    let tables = [poetry("dependencies"), poetry("dev-dependencies")].into_iter();
    let tables = tables.chain(groups.map(|(_, group)| group.get("dependencies")));
    tables
        .flatten()
        .filter_map(Value::as_table)
        .flatten()
        .filter(|(name, _)| *name != "python")
        .collect()
}

/// Fails if the project has an unconditional dependency that the lock lacks.
fn check_is_current(
    project: &Table,
    roots: &[(&String, &Value)],
    packages: &[&Table],
) -> Result<(), String> {
    let is_unconditional =
        |entry: &Value| !entry.is_array() && entry.get("python").or(entry.get("markers")).is_none();
    let poetry_names = roots
        .iter()
        .filter(|(_, entry)| is_unconditional(entry))
        .map(|(name, _)| normalize_package_name(name));
    let pep_621_lines =
        strings(lookup(project, &["project", "dependencies"])).filter(|line| !line.contains(';'));
    let locked: Vec<String> = packages
        .iter()
        .filter_map(|package| text_of(package, "name"))
        .map(normalize_package_name)
        .collect();

    match poetry_names
        .chain(pep_621_lines.filter_map(requirement_name))
        .find(|name| !locked.contains(name))
    {
        Some(name) => {
            Err(format!("it lacks `{name}`, which pyproject.toml requires; run `poetry lock`"))
        }
        None => Ok(()),
    }
}

/// Returns the marker that lock version 2.1 records for a package, which is empty if it is always
/// installed. Returns `None` if the package is not selected.
fn recorded_marker(package: &Table, project: &Table) -> Option<String> {
    if package.get("optional").and_then(Value::as_bool) == Some(true) {
        return None;
    }

    let groups = strings(package.get("groups")).filter(|group| !is_optional_group(project, group));
    let marker_of_group = |group: &str| {
        let markers = package.get("markers");
        let marker =
            markers.and_then(|value| value.as_str().or_else(|| value.get(group)?.as_str()));
        let selected_extra = None;
        evaluate_extra_terms(marker.unwrap_or_default(), selected_extra)
    };
    any_of_markers(groups.filter_map(marker_of_group).collect())
}

fn locked_package(lock: &Table, package: &Table, marker: &str) -> Result<LockedPackage, String> {
    let (name, version) = text_of(package, "name")
        .zip(text_of(package, "version"))
        .ok_or("a package has no name or version; run `poetry lock`")?;
    let source = |key| lookup(package, &["source", key]).and_then(Value::as_str);
    let url = source("url").unwrap_or_default();
    let subdirectory =
        source("subdirectory").map(|path| format!("#subdirectory={path}")).unwrap_or_default();

    let mut index = None;
    let mut requirement =
        match (source("type"), source("resolved_reference").or(source("reference"))) {
            (None, _) => format!("{name}=={version}"),
            // Poetry's name for a package index other than PyPI.
            (Some("legacy"), reference) => {
                index = Some(PackageIndex {
                    name: reference.unwrap_or_default().into(),
                    url: url.into(),
                    is_flat: false,
                });
                format!("{name}=={version}")
            }
            (Some("git"), Some(commit)) => {
                // pip does not accept the `user@host:path` notation.
                let url = if url.contains("://") {
                    url.to_owned()
                } else {
                    format!("ssh://{}", url.replacen(':', "/", 1))
                };
                format!("{name} @ git+{url}@{commit}{subdirectory}")
            }
            (Some("url"), _) => format!("{name} @ {url}{subdirectory}"),
            (Some(kind), _) => {
                return Err(format!(
                    "cannot install `{name}` from the {kind} `{url}`; publish it to an index"
                ));
            }
        };
    if !marker.is_empty() {
        requirement.extend([" ; ", marker]);
    }

    let files = package.get("files").or_else(|| lookup(lock, &["metadata", "files", name]));
    let hashes: Vec<&str> = items(files).filter_map(|file| file.get("hash")?.as_str()).collect();
    // pip rejects weaker hashes, which some private indexes supply.
    if source("type") != Some("git")
        && hashes.iter().all(|hash| hash.starts_with("sha") && !hash.starts_with("sha1"))
    {
        requirement.extend(hashes.iter().flat_map(|hash| [" --hash=", hash]));
    }
    Ok(LockedPackage { requirement, index })
}
