//! Parses `python:` and `conda:`, the source of a stage's Python environment.

use crate::codes::Code;
use crate::diagnostic::shown;
use crate::model::{Python, PythonSource};
use crate::read::context::{MapShape, ReadContext};
use crate::read::scalar::{host_path, relative_path};
use crate::yaml::{YamlNode, YamlValue};

pub(crate) const PYTHON: MapShape = MapShape {
    what: "`python`",
    keys: &[
        "requirements",
        "project",
        "lock",
        "conda",
        "venv",
        "version",
        "index",
        "no-build-isolation",
    ],
    unbuilt: &[],
};

const SOURCES: &[&str] = &["requirements", "project", "lock", "conda", "venv"];
/// Maximum number of packages in `no-build-isolation`.
const PACKAGES_MAX: usize = 100;

/// Parses `python:`, which is a file name or a map.
pub(crate) fn python(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Python> {
    let python = environment(cx, node)?;
    match &python.source {
        PythonSource::Requirements(path)
        | PythonSource::Project(path)
        | PythonSource::Lock(path)
        | PythonSource::Conda(path) => cx.beside(path, &node.span),
        PythonSource::Venv(_) => {}
    }
    Some(python)
}

/// Parses `conda:`, which is short for `python: { conda: … }`.
pub(crate) fn conda(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Python> {
    let path = conda_file(cx, node)?;
    cx.beside(&path, &node.span);
    Some(without_options(PythonSource::Conda(path)))
}

fn without_options(source: PythonSource) -> Python {
    Python { source, version: None, index: None, no_build_isolation: Vec::new() }
}

fn environment(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Python> {
    if !matches!(node.value, YamlValue::Map(_)) {
        let path = cx.path(node, "`python`")?;
        let file = path.rsplit('/').next().unwrap_or(&path);
        let source = if file == "pyproject.toml" {
            PythonSource::Project(path)
        } else if file.ends_with(".lock") || file == "pylock.toml" {
            PythonSource::Lock(check_lock_path(cx, node, path)?)
        } else if is_yaml(file) {
            PythonSource::Conda(path)
        } else {
            PythonSource::Requirements(path)
        };
        return Some(without_options(source));
    }
    let fields = cx.fields(node, &PYTHON)?;
    let version = fields.get("version").and_then(|node| version(cx, node));
    let index = fields.get("index").and_then(|node| index(cx, node));
    let no_build_isolation =
        fields.get("no-build-isolation").map(|node| packages(cx, node)).unwrap_or_default();
    let given: Vec<_> = SOURCES.iter().filter_map(|key| fields.entry(key)).collect();
    let entry = match given.as_slice() {
        [entry] => *entry,
        [] => {
            cx.error(Code::MissingKey, fields.span, "`python` does not specify an environment");
            cx.help(
                "set `requirements`, `project`, `lock` or `conda` to a file, or `venv` to an existing environment",
            );
            return None;
        }
        [first, second, ..] => {
            let message = format!("`python` cannot have both `{}` and `{}`", first.key, second.key);
            cx.error(Code::KeyOutOfPlace, &second.key_span, message);
            return None;
        }
    };
    let source = match entry.key.as_str() {
        "requirements" => PythonSource::Requirements(cx.path(&entry.node, "`requirements`")?),
        "lock" => {
            let path = cx.path(&entry.node, "`lock`")?;
            PythonSource::Lock(check_lock_path(cx, &entry.node, path)?)
        }
        "project" => PythonSource::Project(project(cx, &entry.node)?),
        "conda" => PythonSource::Conda(conda_file(cx, &entry.node)?),
        _ => PythonSource::Venv(venv(cx, &entry.node)?),
    };
    if let (PythonSource::Venv(_), Some(entry)) = (&source, fields.entry("no-build-isolation")) {
        let message = "`no-build-isolation` is not allowed with `venv`, where nothing is installed";
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
    }
    Some(Python { source, version, index, no_build_isolation })
}

/// Checks that a lock file is of a kind that can be installed.
fn check_lock_path(cx: &mut ReadContext<'_>, node: &YamlNode, path: String) -> Option<String> {
    if matches!(path.rsplit('/').next(), Some("uv.lock" | "poetry.lock")) {
        return Some(path);
    }
    let message = format!(
        "unsupported lock file `{}`; only uv.lock and poetry.lock are supported",
        shown(&path)
    );
    cx.error(Code::LockNotBuilt, &node.span, message);
    cx.help("export it to a requirements file and use that instead");
    None
}

fn is_yaml(path: &str) -> bool {
    path.ends_with(".yml") || path.ends_with(".yaml")
}

/// Parses the path of a conda environment file. The agent recognizes one by its extension.
fn conda_file(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let path = cx.path(node, "`conda`")?;
    if is_yaml(&path) {
        return Some(path);
    }
    let message = format!("`conda` must be a .yml or .yaml file, but it is `{}`", shown(&path));
    cx.error(Code::OutOfRange, &node.span, message);
    cx.help("for a named environment, write one with `conda env export -n NAME > environment.yml`");
    None
}

/// Parses `no-build-isolation:`, a list of package names as defined by PEP 508.
fn packages(cx: &mut ReadContext<'_>, node: &YamlNode) -> Vec<String> {
    const WHAT: &str = "`no-build-isolation`";
    if let YamlValue::Bool(_) = node.value {
        cx.report_wrong_type(node, WHAT, "a list of packages");
        cx.help("name the packages whose builds import other packages, such as `[flash-attn]`");
        return Vec::new();
    }
    let alphanumeric = |c: char| c.is_ascii_alphanumeric();
    let mut names = Vec::new();
    for item in cx.one_or_many(node, WHAT, PACKAGES_MAX) {
        let Some(name) = cx.text(item, WHAT) else { continue };
        if name.starts_with(alphanumeric)
            && name.ends_with(alphanumeric)
            && name.chars().all(|c| alphanumeric(c) || "._-".contains(c))
        {
            names.push(name.to_owned());
        } else {
            let message = format!("`{}` in {WHAT} is not a package name", shown(name));
            cx.error(Code::OutOfRange, &item.span, message);
            cx.help("write only the name, such as `flash-attn`; its version belongs in the requirements");
        }
    }
    names
}

/// Parses `project:`, where `.` means the workspace root.
fn project(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    if matches!(&node.value, YamlValue::Text(text) if text == "." || text == "./") {
        return Some("pyproject.toml".into());
    }
    cx.path(node, "`project`")
}

fn venv(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.text(node, "`venv`")?;
    let path = if text.starts_with('/') { host_path(text) } else { relative_path(text) };
    if let Err(reason) = &path {
        cx.error(Code::BadPath, &node.span, format!("`venv` `{}` {reason}", shown(text)));
        cx.help("use an absolute path on the host, or a relative path inside the code snapshot");
    }
    path.ok()
}

/// Parses a Python version such as `3`, `3.11` or `3.11.4`. Uses the text as written, because YAML
/// would read `3.10` as 3.1.
fn version(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.text(node, "`version`")?;
    let parts: Vec<_> = text.split('.').collect();
    let numeric =
        |part: &&str| (1..=3).contains(&part.len()) && part.bytes().all(|b| b.is_ascii_digit());
    if parts.len() <= 3 && parts.iter().all(numeric) {
        return Some(text.to_owned());
    }
    let message = format!("invalid Python version `{}`", shown(text));
    cx.error(Code::BadQuantity, &node.span, message);
    cx.help("use a version such as `3.11`");
    None
}

fn index(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.text(node, "`index`")?;
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let host = host.map(|rest| rest.split(['/', '?', '#']).next().unwrap_or(""));
    let problem = match host {
        None | Some("") => "is not an HTTP(S) URL",
        Some(host) if host.contains('@') => {
            "contains credentials, which would be stored with the run"
        }
        Some(_) if text.chars().any(|c| c.is_whitespace() || c.is_control()) => {
            "contains whitespace or control characters"
        }
        Some(_) => return Some(text.to_owned()),
    };
    // Do not echo the URL: it may contain a password.
    cx.error(Code::OutOfRange, &node.span, format!("`index` {problem}"));
    None
}
