//! Lists the dependencies of a `pyproject.toml` in the form of a requirements file.

use std::collections::BTreeSet;

use toml::Value;

/// Returns the project's dependencies and those of its `wanted` extras, one per line. A dependency
/// that has an entry in `[tool.uv.sources]` is replaced by its git URL or its path.
pub(super) fn requirements(text: &str, wanted: BTreeSet<String>) -> String {
    let Ok(file) = toml::from_str::<toml::Table>(text).map(Value::Table) else {
        return String::new();
    };
    let at = |keys: &[&str]| keys.iter().try_fold(&file, |table, key| table.get(key));
    let own_name = at(&["project", "name"]).and_then(Value::as_str).map(normalized);
    let mut dependencies: Vec<&str> = strings(at(&["project", "dependencies"])).collect();
    let (mut open, mut seen) = (Vec::from_iter(wanted), BTreeSet::new());
    while let Some(extra) = open.pop() {
        let lines = strings(entry(at(&["project", "optional-dependencies"]), &extra));
        if !seen.insert(extra) {
            continue;
        }
        for line in lines {
            match Some(package(line)) == own_name {
                true => open.extend(extras(line)),
                false => dependencies.push(line),
            }
        }
    }
    let lists = strings(at(&["tool", "setuptools", "dynamic", "dependencies", "file"]));
    let mut lines: Vec<String> = lists.map(|file| format!("-r {file}")).collect();
    for line in dependencies {
        let sources = one_or_many(entry(at(&["tool", "uv", "sources"]), &package(line)));
        let replaced: Vec<_> = sources.iter().filter_map(|one| source_line(one, line)).collect();
        lines.extend(if replaced.is_empty() { vec![line.to_owned()] } else { replaced });
    }
    lines.join("\n")
}

/// Returns the normalized extras of a requirement such as `name[a, b]`.
pub(super) fn extras(requirement: &str) -> impl Iterator<Item = String> {
    let list = requirement.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
    list.into_iter().flat_map(|(list, _)| list.split(',')).map(normalized)
}

/// Returns the requirement that a git or path source stands for.
fn source_line(source: &Value, dependency: &str) -> Option<String> {
    let text = |key: &str| source.get(key)?.as_str();
    if let Some(url) = text("git") {
        let name = ["rev", "tag", "branch"].into_iter().find_map(text).unwrap_or_default();
        return Some(format!("git+{}@{name}", url.trim_start_matches("git+")));
    }
    Some(format!("-e {}[{}]", text("path")?, extras(dependency).collect::<Vec<_>>().join(",")))
}

/// Returns the value of the key in `table` whose normalized form is `name`.
fn entry<'a>(table: Option<&'a Value>, name: &str) -> Option<&'a Value> {
    table?.as_table()?.iter().find(|(key, _)| normalized(key) == name).map(|(_, value)| value)
}

fn one_or_many(value: Option<&Value>) -> &[Value] {
    match value {
        Some(Value::Array(all)) => all,
        Some(one) => std::slice::from_ref(one),
        None => &[],
    }
}

fn strings(value: Option<&Value>) -> impl Iterator<Item = &str> {
    one_or_many(value).iter().filter_map(Value::as_str)
}

/// Returns the normalized name of the package that a requirement asks for.
fn package(requirement: &str) -> String {
    let is_end = |c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c);
    normalized(requirement.trim().split(is_end).next().unwrap_or_default())
}

fn normalized(name: &str) -> String {
    let parts = name.trim().split(['-', '_', '.']).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("-").to_lowercase()
}
