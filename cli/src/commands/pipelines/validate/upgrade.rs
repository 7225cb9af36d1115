//! `runyard validate --upgrade`: rewrites a pipeline file in a newer version and lists what
//! changes.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use runyard_client::{CommandContext, files};
use runyard_errors::{CliError, CliErrorKind, ErrorContext, Result};
use runyard_output::escape_controls;
use runyard_pipeline::{StageChange, UpgradedFile};
use serde_json::{Value, json};

use crate::commands::pipelines::pipeline_file::{self, DiagnosticFormat, PipelineFile};

/// The difference between the file on disk and its upgraded text.
#[derive(Debug)]
pub(super) struct PendingUpgrade {
    from_version: u32,
    changes: Vec<StageChange>,
}

/// Reads a pipeline file and upgrades it to `version` in memory. Prints the errors if the result is
/// invalid.
pub(super) fn load(
    env: &CommandContext,
    path: Option<&Path>,
    version: u32,
    format: DiagnosticFormat,
) -> Result<(PipelineFile, PendingUpgrade)> {
    if path.is_some_and(|path| path == Path::new("-") || path.exists() && !path.is_file()) {
        return Err(CliError::usage("--upgrade can only rewrite a regular file")
            .help("save the pipeline to a file, and pass its path with -f"));
    }

    let (path, text) = pipeline_file::read(env, path)?;
    let name = path.display().to_string();
    match runyard_pipeline::upgrade_to(&name, &text, version) {
        Ok(UpgradedFile { from_version, text, parsed, changes }) => {
            Ok((PipelineFile::new(path, text, parsed), PendingUpgrade { from_version, changes }))
        }
        Err(diagnostics) => {
            let errors = pipeline_file::print_errors(env, format, &name, &text, &diagnostics)?;
            Err(CliError::usage(format!(
                "`{name}` was not changed: as version {version}, it has {errors}"
            ))
            .help("correct the file, then upgrade it again"))
        }
    }
}

impl PendingUpgrade {
    fn rewrites(&self, file: &PipelineFile) -> bool {
        self.from_version != file.pipeline.version
    }

    /// Replaces the file atomically, unless it needed no upgrade. A symlink is
    /// followed, and the file keeps its mode.
    pub(super) fn write(&self, file: &PipelineFile) -> Result<()> {
        if !self.rewrites(file) {
            return Ok(());
        }

        let error_message = || format!("failed to rewrite `{}`", file.name());
        let target =
            fs_err::canonicalize(&file.path).context(CliErrorKind::Failed, error_message)?;
        let original = fs_err::metadata(&target).context(CliErrorKind::Failed, error_message)?;
        if original.permissions().readonly() {
            return Err(CliError::failed(format!("`{}` is read-only", file.name()))
                .help("make it writable, then upgrade it again"));
        }

        let text = runyard_pipeline::main_file_text(&file.text);
        files::write_file_atomically(&target, text, original.permissions().mode() & 0o777)?;
        // Only root may give a file away. Other users become its owner, as they do with an editor.
        let _ = std::os::unix::fs::chown(&target, Some(original.uid()), Some(original.gid()));
        // The umask applied when the new file was created.
        fs_err::set_permissions(&target, original.permissions())
            .context(CliErrorKind::Failed, error_message)
    }

    pub(super) fn report_json(&self, file: &PipelineFile) -> Value {
        json!({
            "file": file.name(),
            "from_version": self.from_version,
            "to_version": file.pipeline.version,
            "rewritten": self.rewrites(file),
            "changes": self.changes,
        })
    }

    /// Returns what was done, followed by the changes under their stages' names.
    pub(super) fn report_text(&self, file: &PipelineFile) -> String {
        let (name, version) = (escape_controls(&file.name()), file.pipeline.version);
        if !self.rewrites(file) {
            return format!("{name} already has version {version}\n");
        }

        let effect = if self.from_version < file.pipeline.execution_version() {
            format!("Results that were cached under version {} are not reused", self.from_version)
        } else {
            "A stage runs again only if its meaning changes".to_owned()
        };
        let mut text = format!("{name} now has version {version}. {effect}.\n");
        for changes in self.changes.chunk_by(|a, b| a.stage == b.stage) {
            text.extend(changes.first().map(|change| format!("\n{}\n", change.stage)));
            text.extend(
                changes.iter().map(|change| format!("  - {}\n", escape_controls(&change.message))),
            );
        }
        text
    }
}
