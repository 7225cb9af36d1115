//! Finds and parses a pipeline file, and reports its errors and warnings.

mod clip;
mod diagnostics;
mod imports;
mod referenced_files;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use runyard_client::{CommandContext, files};
use runyard_errors::ErrorCause;
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_pipeline::{Code, Diagnostic, Label, Parsed, Pipeline, Severity, param_variable};
use runyard_types::Name;

use super::code_search::{any_code, mentions};

pub(crate) use diagnostics::DiagnosticFormat;
pub(crate) use imports::with_imports;

/// Default name of the pipeline file.
pub(crate) const DEFAULT_NAME: &str = "runyard.yaml";

/// A pipeline file that parsed without errors.
#[derive(Debug)]
pub(crate) struct PipelineFile {
    pub(crate) path: PathBuf,
    /// The file's text, followed by the files that it imports.
    pub(crate) text: String,
    pub(crate) pipeline: Pipeline,
    pub(crate) warnings: Vec<Diagnostic>,
    /// The user's ad hoc command, if the text was generated for one.
    pub(crate) adhoc: Option<Box<runyard_init::AdhocSubmission>>,
    pub(crate) local_copies: BTreeSet<(String, String)>,
    /// The files that the pipeline references, each with the source location of its reference.
    files: BTreeMap<String, Label>,
}

impl PipelineFile {
    fn new(path: PathBuf, text: String, parsed: Parsed) -> Self {
        let Parsed { pipeline, warnings, files, local_copies, .. } = parsed;
        Self { path, text, pipeline, warnings, adhoc: None, local_copies, files }
    }

    /// Parses the file again if some of `params`, each `NAME=VALUE`, choose a version or resources,
    /// or are false. Prints the errors that their values cause.
    pub(crate) fn with_params(self, env: &CommandContext, params: &[String]) -> Result<Self> {
        let choosing_params = self.pipeline.choosing_params();
        let chosen: BTreeMap<String, String> = params
            .iter()
            .filter_map(|param| param.split_once('='))
            .filter(|(name, value)| {
                *value == "false" || choosing_params.iter().any(|param| param.as_str() == *name)
            })
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        if chosen.is_empty() {
            return Ok(self);
        }

        let name = self.name();
        match runyard_pipeline::parse_with_params(&name, &self.text, &chosen) {
            Ok(parsed) => Ok(Self::new(self.path, self.text, parsed)),
            Err(findings) => {
                let errors =
                    print_errors(env, DiagnosticFormat::Human, &name, &self.text, &findings)?;
                Err(CliError::usage(format!("with these parameters, `{name}` has {errors}"))
                    .help("correct the file, or the value of `-p`"))
            }
        }
    }

    /// Returns the directory that the pipeline's paths are relative to.
    pub(crate) fn folder(&self) -> PathBuf {
        match self.path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
            _ => PathBuf::from("."),
        }
    }

    /// Returns the file's name for use in messages.
    pub(crate) fn name(&self) -> String {
        display_name(&self.path)
    }

    /// Returns the command line that runs `verb` on this file. It includes `-f` unless the file
    /// would be found by default.
    pub(crate) fn command_line(&self, verb: &str) -> String {
        let mut parents =
            self.path.ancestors().skip(1).take_while(|path| !path.as_os_str().is_empty());
        let is_default_file =
            self.path.ends_with(DEFAULT_NAME) && parents.all(|path| path.ends_with(".."));
        if is_default_file || !self.path.is_file() {
            format!("runyard {verb}")
        } else {
            format!("runyard {verb} -f {}", self.path.display())
        }
    }

    /// Returns the coordinator's warnings that were not already printed. The coordinator parses the
    /// same file, so it repeats warnings that were shown locally with their source locations.
    pub(crate) fn unprinted_warnings<'a>(
        &'a self,
        warnings: &'a [String],
    ) -> impl Iterator<Item = &'a String> {
        let was_printed =
            |text: &String| self.warnings.iter().any(|warning| warning.message == *text);
        warnings.iter().filter(move |text| !was_printed(text))
    }

    /// Returns the file's warnings, and a diagnostic for each missing file that the stages in
    /// `only` need (all stages if it is empty). `input_severity` is the severity of a missing input
    /// file.
    pub(crate) fn findings(&self, only: &[String], input_severity: Severity) -> Vec<Diagnostic> {
        let mut findings = self.warnings.clone();
        findings.retain(|finding| !self.is_about_param_in_code(finding));
        findings.extend(referenced_files::missing(self, only, input_severity));
        findings.retain(|finding| !finding.is_silenced_by(&self.pipeline.ignored_warnings));
        findings.sort_by_key(Diagnostic::position);
        findings
    }

    /// Returns whether `finding` calls a parameter unused although the code names its variable.
    fn is_about_param_in_code(&self, finding: &Diagnostic) -> bool {
        if finding.code != Code::UnusedParameter {
            return false;
        }
        let Some(label) = finding.labels.first() else { return false };
        let key = label.file_text(&self.text).get(label.span.clone()).unwrap_or_default();
        let Ok(name) = Name::new(&key.trim_matches(['"', '\'']).to_lowercase()) else {
            return false;
        };

        // The bare prefix starts a name that the code computes.
        let variable = param_variable(&name);
        let words = [variable.as_str(), "RUNYARD_PARAM_"];
        any_code(&self.folder(), |text| mentions(text, &words) && !self.text.contains(text))
    }

    /// Prints `findings`, which are the file's [findings](Self::findings).
    ///
    /// # Errors
    /// Fails if any missing file has error severity.
    pub(crate) fn report_findings(
        &self,
        env: &CommandContext,
        format: DiagnosticFormat,
        findings: &[Diagnostic],
    ) -> Result<()> {
        diagnostics::print(env, format, &self.name(), &self.text, findings)?;

        let missing = findings.iter().filter(|finding| finding.severity == Severity::Error).count();
        match missing {
            0 => Ok(()),
            _ => Err(CliError::not_found(format!(
                "`{}` references {} that {} missing",
                self.name(),
                runyard_output::count(missing as u64, "file"),
                if missing == 1 { "is" } else { "are" }
            ))
            .with_cause(ErrorCause::MissingFile)),
        }
    }
}

fn display_name(path: &Path) -> String {
    if path == Path::new("-") { "stdin".into() } else { path.display().to_string() }
}

/// Reads and parses a pipeline file. Errors are printed and fail the command; warnings are deferred
/// to [`PipelineFile::report_findings`].
pub(crate) fn load(
    env: &CommandContext,
    path: Option<&Path>,
    format: DiagnosticFormat,
) -> Result<PipelineFile> {
    let (path, text) = read(env, path)?;
    parse(env, path, text, format)
}

/// Returns the path of a pipeline file, and its text with that of its imports.
///
/// Without a `path`, uses `runyard.yaml` in the current directory, or else the nearest one in a
/// parent directory of the same Git repository.
fn read(env: &CommandContext, path: Option<&Path>) -> Result<(PathBuf, String)> {
    let default_path = Path::new(DEFAULT_NAME);
    let ancestor = if path.is_none() && !default_path.exists() {
        std::env::current_dir().ok().and_then(|folder| find_in_ancestors(&folder))
    } else {
        None
    };
    let path = match (path, &ancestor) {
        (Some(path), _) => path,
        (None, Some(AncestorPipelineFile { path, in_repository: true })) => {
            env.printer.note(&format!("using {}", path.display()));
            path
        }
        (None, _) => default_path,
    };

    let text = files::read_text(path).map_err(|error| match (error.kind, &ancestor) {
        (CliErrorKind::NotFound, Some(ancestor)) => error.help(format!(
            "specify a file with -f; `{}` exists in a parent directory, but not in the same Git repository",
            ancestor.path.display()
        )),
        (CliErrorKind::NotFound, None) => error.help("create one with `runyard init --from-run RUN`, or specify another file with -f"),
        _ => error,
    })?;
    Ok((path.to_owned(), with_imports(path, &text)))
}

/// A pipeline file found in an ancestor of a directory.
#[derive(Debug, PartialEq, Eq)]
struct AncestorPipelineFile {
    /// Path relative to the directory where the search started.
    path: PathBuf,
    /// Whether the file and the starting directory are in the same Git repository. If not, the file
    /// may belong to another user, and its directory may be unrelated.
    in_repository: bool,
}

/// Finds the nearest pipeline file in `folder` or its ancestors, stopping at the repository root.
fn find_in_ancestors(folder: &Path) -> Option<AncestorPipelineFile> {
    let mut relative_dir = PathBuf::new();
    let is_root = |folder: &Path| folder.join(".git").exists();
    for folder in folder.ancestors() {
        let path = relative_dir.join(DEFAULT_NAME);
        if folder.join(DEFAULT_NAME).is_file() {
            return Some(AncestorPipelineFile {
                path,
                in_repository: folder.ancestors().any(is_root),
            });
        }

        if is_root(folder) {
            return None;
        }
        relative_dir.push("..");
    }
    None
}

/// Parses `text` as a pipeline file. On failure, prints the diagnostics and returns a usage error.
pub(crate) fn parse(
    env: &CommandContext,
    path: PathBuf,
    text: String,
    format: DiagnosticFormat,
) -> Result<PipelineFile> {
    let name = display_name(&path);
    match runyard_pipeline::parse(&name, &text) {
        Ok(parsed) => Ok(PipelineFile::new(path, text, parsed)),
        Err(findings) => {
            let errors = print_errors(env, format, &name, &text, &findings)?;
            let error = CliError::usage(format!("`{name}` has {errors}"));
            let first = findings.iter().find(|finding| finding.severity == Severity::Error);
            Err(match first {
                Some(first) => {
                    error.help(format!("run `runyard explain {}` for details", first.code))
                }
                None => error,
            })
        }
    }
}

/// Prints the diagnostics of an invalid file, and returns the number of errors as a phrase.
pub(crate) fn print_errors(
    env: &CommandContext,
    format: DiagnosticFormat,
    name: &str,
    text: &str,
    findings: &[Diagnostic],
) -> Result<String> {
    diagnostics::print(env, format, name, text, findings)?;
    let errors = findings.iter().filter(|finding| finding.severity == Severity::Error).count();
    Ok(if errors == 1 { "an error".to_owned() } else { format!("{errors} errors") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ancestor_pipeline_file_search_stops_at_repository_root() {
        let dir = tempfile::tempdir().expect("tempdir");
        let deep = dir.path().join("repo/src/deep");
        fs_err::create_dir_all(&deep).expect("mkdir");
        fs_err::write(dir.path().join(DEFAULT_NAME), "").expect("write");
        let outside =
            AncestorPipelineFile { path: "../../../runyard.yaml".into(), in_repository: false };
        assert_eq!(find_in_ancestors(&deep), Some(outside));
        fs_err::create_dir(dir.path().join("repo/.git")).expect("mkdir");
        assert_eq!(find_in_ancestors(&deep), None, "the repository has none");
        fs_err::write(dir.path().join("repo/runyard.yaml"), "").expect("write");
        let expected =
            AncestorPipelineFile { path: "../../runyard.yaml".into(), in_repository: true };
        assert_eq!(find_in_ancestors(&deep), Some(expected));
    }
}
