//! Lists the dependencies of a `pyproject.toml` in the form of a requirements file.

use std::collections::BTreeSet;

use toml::Value;

use super::resolve_path;

/// What a project inherits from its uv workspace.
pub(super) struct UvWorkspace {
    /// The directory of the workspace's root project.
    pub(super) folder: String,
    /// That project's `[tool.uv.sources]`.
    pub(super) sources: Option<Value>,
    /// The directory and the normalized name of each member.
    pub(super) members: Vec<(String, String)>,
}

pub(super) fn parse(text: &str) -> Option<Value> {
    toml::from_str::<toml::Table>(text).ok().map(Value::Table)
}

/// Returns the value at a path of keys.
pub(super) fn lookup<'a>(file: &'a Value, keys: &[&str]) -> Option<&'a Value> {
    keys.iter().try_fold(file, |table, key| table.get(key))
}

/// Returns the project's normalized name.
pub(super) fn project_name(file: &Value) -> Option<String> {
    lookup(file, &["project", "name"])?.as_str().map(normalized)
}

/// Returns the dependencies of the project in `folder` and of its `requested_extras`, one per line. A
/// dependency that has an entry in `[tool.uv.sources]`, of the project or else of its workspace, is
/// replaced by its git URL or by its path from the root of the snapshot.
pub(super) fn requirements(
    folder: &str,
    text: &str,
    requested_extras: BTreeSet<String>,
    workspace: Option<&UvWorkspace>,
) -> String {
    let Some(file) = parse(text) else { return String::new() };
    let value_at = |keys: &[&str]| lookup(&file, keys);
    let project = project_name(&file);

    let mut dependencies: Vec<&str> = strings(value_at(&["project", "dependencies"])).collect();
    let mut pending_extras = Vec::from_iter(requested_extras);
    let mut enabled_extras = BTreeSet::new();
    while let Some(extra) = pending_extras.pop() {
        let lines = strings(entry(value_at(&["project", "optional-dependencies"]), &extra));
        if !enabled_extras.insert(extra) {
            continue;
        }
        for line in lines {
            if Some(package_name(line)) == project {
                pending_extras.extend(extras(line));
            } else {
                dependencies.push(line);
            }
        }
    }

    let dependency_files =
        strings(value_at(&["tool", "setuptools", "dynamic", "dependencies", "file"]));
    let mut lines: Vec<String> = dependency_files.map(|file| format!("-r {file}")).collect();
    let applies = |source: &&Value| {
        let extra = source.get("extra").and_then(Value::as_str);
        source.get("group").is_none()
            && extra.is_none_or(|name| enabled_extras.contains(&normalized(name)))
    };
    for line in dependencies {
        let name = package_name(line);
        let project_sources = entry(value_at(&["tool", "uv", "sources"]), &name);
        let base_and_sources = project_sources.map(|sources| (folder, sources)).or_else(|| {
            let workspace = workspace?;
            Some((workspace.folder.as_str(), entry(workspace.sources.as_ref(), &name)?))
        });
        let (base, sources) = base_and_sources.unzip();

        let replace = |source| source_line(source, line, base?, workspace);
        let replaced: Vec<_> =
            one_or_many(sources).iter().filter(applies).filter_map(replace).collect();
        lines.extend(if replaced.is_empty() { vec![line.to_owned()] } else { replaced });
    }
    lines.join("\n")
}

/// Returns the normalized extras of a requirement such as `name[a, b]`.
pub(super) fn extras(requirement: &str) -> impl Iterator<Item = String> {
    let list = requirement.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
    list.into_iter().flat_map(|(list, _)| list.split(',')).map(normalized)
}

/// Returns the requirement that a git, path or workspace source stands for. A path is relative to
/// `base`.
fn source_line(
    source: &Value,
    dependency: &str,
    base: &str,
    workspace: Option<&UvWorkspace>,
) -> Option<String> {
    let text = |key: &str| source.get(key)?.as_str();
    if let Some(url) = text("git") {
        let name = ["rev", "tag", "branch"].into_iter().find_map(text).unwrap_or_default();
        return Some(format!("git+{}@{name}", url.trim_start_matches("git+")));
    }

    let folder = if source.get("workspace").is_some() {
        let member_name = package_name(dependency);
        let (member_folder, _) =
            workspace?.members.iter().find(|(_, name)| *name == member_name)?;
        member_folder.clone()
    } else {
        resolve_path(base, text("path")?)
    };
    Some(format!("-e ./{folder}[{}]", extras(dependency).collect::<Vec<_>>().join(",")))
}

/// Returns the value of the key in `table` whose normalized form is `name`.
fn entry<'a>(table: Option<&'a Value>, name: &str) -> Option<&'a Value> {
    table?.as_table()?.iter().find(|(key, _)| normalized(key) == name).map(|(_, value)| value)
}

fn one_or_many(value: Option<&Value>) -> &[Value] {
    match value {
        Some(Value::Array(values)) => values,
        Some(single) => std::slice::from_ref(single),
        None => &[],
    }
}

pub(super) fn strings(value: Option<&Value>) -> impl Iterator<Item = &str> {
    one_or_many(value).iter().filter_map(Value::as_str)
}

/// Returns the normalized name of the package that a requirement asks for.
fn package_name(requirement: &str) -> String {
    let is_end = |c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c);
    normalized(requirement.trim().split(is_end).next().unwrap_or_default())
}

fn normalized(name: &str) -> String {
    let parts = name.trim().split(['-', '_', '.']).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("-").to_lowercase()
}
