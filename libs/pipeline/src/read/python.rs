//! Parses `python:`, the source of a stage's Python environment.

use crate::codes::Code;
use crate::diagnostic::shown;
use crate::model::{Python, PythonSource};
use crate::read::context::{MapShape, ReadContext};
use crate::read::scalar::{host_path, relative_path};
use crate::yaml::{YamlNode, YamlValue};

pub(crate) const PYTHON: MapShape = MapShape {
    what: "`python`",
    keys: &["requirements", "project", "lock", "venv", "version", "index"],
    unbuilt: &[("conda", Code::CondaNotBuilt)],
};

const SOURCES: &[&str] = &["requirements", "project", "lock", "venv"];

/// Parses `python:`, which is a file name or a map.
pub(crate) fn python(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Python> {
    let python = environment(cx, node)?;
    match &python.source {
        PythonSource::Requirements(path)
        | PythonSource::Project(path)
        | PythonSource::Lock(path) => cx.beside(path, &node.span),
        PythonSource::Venv(_) => {}
    }
    Some(python)
}

fn environment(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Python> {
    if !matches!(node.value, YamlValue::Map(_)) {
        let path = cx.path(node, "`python`")?;
        let file = path.rsplit('/').next().unwrap_or(&path);
        let source = if file == "pyproject.toml" {
            PythonSource::Project(path)
        } else if file.ends_with(".lock") || file == "pylock.toml" {
            PythonSource::Lock(check_uv_lock_path(cx, node, path)?)
        } else {
            PythonSource::Requirements(path)
        };
        return Some(Python { source, version: None, index: None });
    }
    let fields = cx.fields(node, &PYTHON)?;
    let version = fields.get("version").and_then(|node| version(cx, node));
    let index = fields.get("index").and_then(|node| index(cx, node));
    let given: Vec<_> = SOURCES.iter().filter_map(|key| fields.entry(key)).collect();
    let entry = match given.as_slice() {
        [entry] => *entry,
        [] => {
            // `conda` has already been reported with its own code.
            if fields.entry("conda").is_none() {
                let message = "`python` does not specify an environment";
                cx.error(Code::MissingKey, fields.span, message);
                cx.help("set `requirements`, `project` or `lock` to a file, or `venv` to an existing environment");
            }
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
            PythonSource::Lock(check_uv_lock_path(cx, &entry.node, path)?)
        }
        "project" => PythonSource::Project(project(cx, &entry.node)?),
        _ => PythonSource::Venv(venv(cx, &entry.node)?),
    };
    Some(Python { source, version, index })
}

/// Checks that a lock file is a `uv.lock`, the only kind that can be installed.
fn check_uv_lock_path(cx: &mut ReadContext<'_>, node: &YamlNode, path: String) -> Option<String> {
    if path.rsplit('/').next() == Some("uv.lock") {
        return Some(path);
    }
    cx.error(
        Code::LockNotBuilt,
        &node.span,
        format!("unsupported lock file `{}`; only uv.lock is supported", shown(&path)),
    );
    cx.help("export it to a requirements file and use that instead");
    None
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
