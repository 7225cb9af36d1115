//! Reads an MLflow project: its entry points, their parameters, and its environment.

use std::collections::BTreeMap;
use std::path::Path;

use runyard_text::shell_quote_if_needed;

use super::Job;
use super::arguments::add_parameter;
use super::credentials::{add_secret, is_credential};
use crate::dvc::{DvcValue, load_document};
use crate::options::{OptionType, ScriptOption};
use crate::paths::normalize;
use crate::repository::{Environment, RepositoryFiles, folder_of, read_text};
use crate::role::is_output_path_name;

/// The contents of an `MLproject` file.
#[derive(Debug)]
pub(crate) struct MlProject {
    document: DvcValue,
    text: String,
}

impl MlProject {
    /// Returns the file's name, which MLflow accepts in any case.
    pub(crate) fn file_name(files: &RepositoryFiles) -> Option<&str> {
        files.paths().find(|path| path.eq_ignore_ascii_case("mlproject"))
    }

    pub(crate) fn read(root: &Path, files: &RepositoryFiles) -> Result<Self, String> {
        let name = Self::file_name(files)
            .ok_or("there is no MLproject file: run `init` in the project's directory")?;
        let document = load_document(root, name)?;
        document.as_map(name)?;
        document.field("entry_points").as_map("`entry_points` of MLproject")?;
        Ok(Self { document, text: read_text(root, name).unwrap_or_default() })
    }

    pub(crate) fn entry_points(&self) -> Vec<&str> {
        let entries = self.document.field("entry_points").as_map("").unwrap_or_default();
        entries.iter().map(|(name, _)| name.as_str()).collect()
    }

    /// Returns the environment that the project declares, if any.
    pub(crate) fn environment(&self, root: &Path, files: &RepositoryFiles) -> Option<Environment> {
        let file = |key| self.document.field(key).scalar().map(|path| normalize(&path));
        let unusable = |advice: String| Some(Environment::unusable(advice));
        if let Some(image) = self.document.field("docker_env").field("image").scalar() {
            return unusable(format!(
                "MLproject runs in a container: set `defaults: {{ image: {image} }}`"
            ));
        }

        let path = file("python_env").or_else(|| file("conda_env"))?;
        if !files.has(&path) {
            return unusable(format!(
                "MLproject names {path}, which is missing: add it, or set `defaults: {{ python: FILE }}`"
            ));
        }
        if file("python_env").is_none() {
            return Some(Environment::from_file(root, &path));
        }

        let declared = match load_document(root, &path) {
            Ok(declared) => declared,
            Err(reason) => return unusable(reason),
        };
        let dependencies = declared.field("dependencies").as_list("").unwrap_or_default();
        let dependencies: Vec<String> = dependencies.iter().filter_map(DvcValue::scalar).collect();
        let folder = folder_of(&path);
        let requirements = match dependencies.as_slice() {
            [only] => only
                .strip_prefix("-r")
                .map(|file| normalize(&format!("./{folder}/{}", file.trim()))),
            _ => None,
        };
        let Some(requirements) = requirements.filter(|path| files.has(path)) else {
            return unusable(format!(
                "a stage cannot install from {path}: list its dependencies ({}) in requirements.txt, and set \
                 `defaults: {{ python: requirements.txt }}`",
                dependencies.join(", ")
            ));
        };

        // As a YAML number, 3.10 would read as 3.1, so the version is taken from the text.
        let text = read_text(root, &path).unwrap_or_default();
        let version = text
            .lines()
            .find_map(|line| line.trim_start_matches('\u{feff}').strip_prefix("python:"));
        Some(Environment::from_file(root, &requirements).with_version(version.unwrap_or_default()))
    }

    /// Returns the shell code that `mlflow run ARGUMENTS` would run, and declares its parameters.
    pub(super) fn command(&self, arguments: &[&str], job: &mut Job) -> Result<String, String> {
        let (entry_name, mut given) = read_arguments(arguments, job)?;
        let entry = self.document.field("entry_points").field(entry_name);
        let template = entry.field("command").scalar().ok_or_else(|| {
            format!(
                "MLproject has no command for `{entry_name}`: choose among {} with `-e`",
                self.entry_points().join(", ")
            )
        })?;

        // The replacement of each `{name}`, as a word outside quotes.
        let mut words = BTreeMap::new();
        for (name, declaration) in entry.field("parameters").as_map("`parameters` of MLproject")? {
            let given = given.remove(name.as_str()).map(str::to_owned);
            if template.contains(&format!("{{{name}}}")) {
                let default = declaration.field("default");
                let value = given.or_else(|| {
                    default_text(name, default, self.written_default(entry_name, name), job)
                });
                words.insert(
                    name.as_str(),
                    parameter_word(name, declaration, value.as_deref(), job)?,
                );
            }
        }

        let mut command = fill_template(template.trim(), &words)?;
        for (name, value) in given {
            command += &format!(
                " {} {}",
                shell_quote_if_needed(&format!("--{name}")),
                shell_quote_if_needed(value)
            );
        }
        Ok(command)
    }

    /// Returns the first word of a parameter's default as the file has it, with any quotes.
    fn written_default(&self, entry_name: &str, name: &str) -> &str {
        let words = self.text.lines().flat_map(|line| {
            let code = line.split('#').next().unwrap_or_default();
            code.split(|c: char| c.is_whitespace() || "{},".contains(c))
        });
        let mut words = words.filter(|word| !word.is_empty());
        for key in [entry_name, "parameters", name, "default"] {
            words.find(|word| word.strip_suffix(':') == Some(key));
        }
        words.next().unwrap_or_default()
    }
}

/// Returns the text that MLflow passes for a default, and adds a gap where it may be another. MLflow
/// reads YAML 1.1, whereas `default` was read from `written` as YAML 1.2.
fn default_text(name: &str, default: &DvcValue, written: &str, job: &mut Job) -> Option<String> {
    let has_signed_exponent =
        written.contains('.') && written.trim_start_matches(['+', '-']).contains(['+', '-']);
    let text = match default {
        DvcValue::Bool(value) => if *value { "True" } else { "False" }.to_owned(),
        // In YAML 1.1, `1e-3` is text.
        DvcValue::Float(_) if written.contains(['e', 'E']) && !has_signed_exponent => {
            written.to_owned()
        }
        default => default.scalar()?,
    };

    let is_boolean =
        text == written && ["yes", "no", "on", "off"].contains(&text.to_ascii_lowercase().as_str());
    let digits = written.trim_start_matches(['-', '+']);
    let is_unusual_integer = digits.starts_with(|c: char| c.is_ascii_digit())
        && digits.chars().all(|c| c.is_ascii_digit() || "_:o".contains(c))
        && (digits.contains(['_', ':']) || digits.starts_with('0') && digits.len() > 1);
    if is_boolean || is_unusual_integer {
        job.todos.push(format!(
            "MLflow reads the default of `{name}` as YAML 1.1, in which `yes` is `True` and `010` is 8: check \
             its value here"
        ));
    }
    Some(text)
}

/// Returns the entry point and the `-P` values of `mlflow run`.
fn read_arguments<'a>(
    arguments: &[&'a str],
    job: &mut Job,
) -> Result<(&'a str, BTreeMap<&'a str, &'a str>), String> {
    let (mut entry_point, mut values) = ("main", BTreeMap::new());
    let mut arguments = arguments.iter().copied();
    while let Some(argument) = arguments.next() {
        let (flag, attached) = match argument.split_once('=') {
            Some((flag, value)) if flag.starts_with("--") => (flag, Some(value)),
            _ if argument.starts_with("-P") && argument.len() > 2 => ("-P", Some(&argument[2..])),
            _ => (argument, None),
        };
        let mut value = || attached.or_else(|| arguments.next()).unwrap_or_default();
        match flag {
            "." | "./" | "--no-conda" | "--build-image" => {}
            "-e" | "--entry-point" => entry_point = value(),
            "-P" | "--param-list" => {
                let (name, value) = value().split_once('=').ok_or("`-P` has no value: write `-P NAME=VALUE`")?;
                values.insert(name, value);
            }
            _ if flag.starts_with('-') => {
                value();
                job.add_note(format!("`{flag}` of `mlflow run` was left out"));
            }
            _ => return Err("`mlflow run` names another project: run `init` in its directory, with `mlflow run .`".into()),
        }
    }
    Ok((entry_point, values))
}

/// Declares an entry point's parameter, and returns the shell word for it.
fn parameter_word(
    name: &str,
    declaration: &DvcValue,
    value: Option<&str>,
    job: &mut Job,
) -> Result<String, String> {
    let type_name = declaration.scalar().or_else(|| declaration.field("type").scalar());
    if let Some(value) = value {
        if type_name.as_deref() == Some("path") && value.contains(":/") {
            job.todos.push(format!(
                "MLflow downloads `{name}` and passes the copy's path, but the stage passes the URI: make it an \
                 input, or download it in `run:`"
            ));
        }
        if is_credential(name, value) {
            return Ok(format!("\"${}\"", add_secret(name, job)));
        }
        if is_output_path_name(name) {
            return Ok(shell_quote_if_needed(value));
        }
        job.values.push(value.to_owned());
    }

    let kind = match type_name.as_deref() {
        Some("float") => OptionType::Float,
        Some("int") => OptionType::Int,
        _ => OptionType::Text,
    };
    if value.is_none() {
        let name = name.to_ascii_lowercase();
        job.todos.push(match declaration.field("default") {
            DvcValue::Null => format!(
                "the parameter `{name}` has no default: add one, or pass `-p {name}=…` to each run"
            ),
            _ => format!(
                "the default of `{name}` is a list or a map, which MLflow passes as Python prints it: add that \
                 text as the default, as in \"[1, 2]\""
            ),
        });
    }
    match (add_parameter(job, name, value, Some(&ScriptOption::named(name, kind))), value) {
        (Some(variable), _) => Ok(format!("\"${variable}\"")),
        (None, Some(value)) => Ok(shell_quote_if_needed(value)),
        (None, None) => {
            Err(format!("`{name}` of MLproject cannot be a parameter: give it a value with `-P`"))
        }
    }
}

/// Fills in a Python format string that is shell code.
fn fill_template(template: &str, words: &BTreeMap<&str, String>) -> Result<String, String> {
    let (mut command, mut quote) = (String::new(), String::new());
    let mut chars = template.chars().peekable();
    while let Some(c) = chars.next() {
        if matches!(c, '{' | '}') && chars.next_if_eq(&c).is_some() {
            command.push(c);
        } else if c == '{' {
            let name: String = chars.by_ref().take_while(|c| *c != '}').collect();
            let word = words.get(name.as_str()).ok_or_else(|| {
                format!("the command in MLproject uses `{{{name}}}`: declare it under `parameters`")
            })?;
            // Close any open quote around the word, which has its own.
            command.extend([quote.as_str(), word, quote.as_str()]);
        } else {
            if matches!(c, '\'' | '"') && !command.ends_with('\\') {
                if quote.is_empty() {
                    quote.push(c);
                } else if quote.starts_with(c) {
                    quote.clear();
                }
            }
            command.push(c);
        }
    }
    Ok(command)
}
