//! Parses `python:` and `conda:`, the source of a stage's Python environment.

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Python, PythonSource};
use crate::read::context::{MapFields, MapShape, ReadContext};
use crate::read::draft::StageDraft;
use crate::read::scalar::{host_path, relative_path};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const PYTHON: MapShape = MapShape::new("`python`", schema::Python::KEYS);

const SOURCE_KEYS: &[&str] = &["requirements", "project", "lock", "conda", "venv"];
/// Maximum number of packages in `no-build-isolation`.
const PACKAGES_MAX: usize = 100;

/// Parses `python:`, which is a file name or a map.
pub(crate) fn read_python(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Python> {
    let python = read_environment(cx, node)?;
    require_snapshot_file(cx, node, &python);
    Some(python)
}

/// Parses `conda:`, which is short for `python: { conda: … }`.
pub(crate) fn read_conda(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Python> {
    let python = without_options(PythonSource::Conda(read_conda_file(cx, node)?));
    require_snapshot_file(cx, node, &python);
    Some(python)
}

/// Rejects an environment from the served model in a stage that serves none.
pub(super) fn reject_model_file(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    draft: &StageDraft,
) {
    let path = draft.stage.python.as_ref().and_then(Python::file);
    if path.and_then(Python::path_in_model).is_none() {
        return;
    }

    let node = fields.get("python").or_else(|| fields.get("conda"));
    let message = "only a deploy stage can take its environment from `$RUNYARD_MODEL`";
    cx.error(Code::KeyOutOfPlace, node.map_or(&draft.span, |node| &node.span), message);
    cx.help("give this stage a `python:` file from the code snapshot");
}

fn require_snapshot_file(cx: &mut ReadContext<'_>, node: &YamlNode, python: &Python) {
    if let Some(path) = python.snapshot_file() {
        cx.require_file(path, &node.span);
    }
}

fn without_options(source: PythonSource) -> Python {
    Python { source, version: None, index: None, no_build_isolation: Vec::new() }
}

fn read_environment(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Python> {
    if !matches!(node.value, YamlValue::Map(_)) {
        let path = cx.workspace_path(node, "`python`")?;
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
    let version = fields.get("version").and_then(|node| read_version(cx, node));
    let index = fields.get("index").and_then(|node| read_index(cx, node));
    let no_build_isolation =
        fields.get("no-build-isolation").map(|node| read_packages(cx, node)).unwrap_or_default();

    let source_entries: Vec<_> = SOURCE_KEYS.iter().filter_map(|key| fields.entry(key)).collect();
    let entry = match source_entries.as_slice() {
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
        "requirements" => {
            PythonSource::Requirements(cx.workspace_path(&entry.node, "`requirements`")?)
        }
        "lock" => {
            let path = cx.workspace_path(&entry.node, "`lock`")?;
            PythonSource::Lock(check_lock_path(cx, &entry.node, path)?)
        }
        "project" => PythonSource::Project(read_project(cx, &entry.node)?),
        "conda" => PythonSource::Conda(read_conda_file(cx, &entry.node)?),
        _ => PythonSource::Venv(read_venv(cx, &entry.node)?),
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
        excerpt(&path)
    );
    cx.error(Code::LockNotBuilt, &node.span, message);
    cx.help("export it to a requirements file and use that instead");
    None
}

fn is_yaml(path: &str) -> bool {
    path.ends_with(".yml") || path.ends_with(".yaml")
}

/// Parses the path of a conda environment file. The agent recognizes one by its extension.
fn read_conda_file(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let path = cx.workspace_path(node, "`conda`")?;
    if is_yaml(&path) {
        return Some(path);
    }

    let message = format!("`conda` must be a .yml or .yaml file, but it is `{}`", excerpt(&path));
    cx.error(Code::OutOfRange, &node.span, message);
    cx.help("for a named environment, write one with `conda env export -n NAME > environment.yml`");
    None
}

/// Parses `no-build-isolation:`, a list of package names as defined by PEP 508.
fn read_packages(cx: &mut ReadContext<'_>, node: &YamlNode) -> Vec<String> {
    const SUBJECT: &str = "`no-build-isolation`";
    if let YamlValue::Bool(_) = node.value {
        cx.report_wrong_type(node, SUBJECT, "a list of packages");
        cx.help("name the packages whose builds import other packages, such as `[flash-attn]`");
        return Vec::new();
    }

    let is_alphanumeric = |c: char| c.is_ascii_alphanumeric();
    let mut names = Vec::new();
    for item in cx.one_or_many(node, SUBJECT, PACKAGES_MAX) {
        let Some(name) = cx.text(item, SUBJECT) else { continue };
        if name.starts_with(is_alphanumeric)
            && name.ends_with(is_alphanumeric)
            && name.chars().all(|c| is_alphanumeric(c) || "._-".contains(c))
        {
            names.push(name.to_owned());
        } else {
            let message = format!("`{}` in {SUBJECT} is not a package name", excerpt(name));
            cx.error(Code::OutOfRange, &item.span, message);
            cx.help("write only the name, such as `flash-attn`; its version belongs in the requirements");
        }
    }
    names
}

/// Parses `project:`, where `.` means the workspace root.
fn read_project(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    if matches!(&node.value, YamlValue::Text(text) if text == "." || text == "./") {
        return Some("pyproject.toml".into());
    }
    cx.workspace_path(node, "`project`")
}

fn read_venv(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.text(node, "`venv`")?;
    let path = if text.starts_with('/') { host_path(text) } else { relative_path(text) };
    if let Err(reason) = &path {
        cx.error(Code::BadPath, &node.span, format!("`venv` `{}` {reason}", excerpt(text)));
        cx.help("use an absolute path on the host, or a relative path inside the code snapshot");
    }
    path.ok()
}

/// Parses a Python version such as `3`, `3.11` or `3.11.4`. Uses the text as written, because YAML
/// would read `3.10` as 3.1.
fn read_version(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.text(node, "`version`")?;
    let parts: Vec<_> = text.split('.').collect();
    let is_numeric =
        |part: &&str| (1..=3).contains(&part.len()) && part.bytes().all(|b| b.is_ascii_digit());
    if parts.len() <= 3 && parts.iter().all(is_numeric) {
        return Some(text.to_owned());
    }

    let message = format!("invalid Python version `{}`", excerpt(text));
    cx.error(Code::BadQuantity, &node.span, message);
    cx.help("use a version such as `3.11`");
    None
}

fn read_index(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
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
