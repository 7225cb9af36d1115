//! Warns where a pipeline file in format version 1 is exposed to a fault that version 2 fixes.

use runyard_client::{CommandContext, files};
use runyard_output::escape_controls;
use runyard_pipeline::Diagnostic;

use super::PipelineFile;

impl PipelineFile {
    /// Returns the warnings about faults of version 1, or nothing for a later version.
    pub(crate) fn version_1_warnings(&self) -> Vec<Diagnostic> {
        let folder = self.folder();
        // A missing or unreadable requirements file is reported where it is needed.
        let read_file = |path: &str| {
            let path = folder.join(path);
            path.is_file().then(|| files::read_text(&path).ok()).flatten()
        };
        runyard_pipeline::version_1_warnings(&self.name(), &self.text, &read_file)
    }

    /// Prints one line for each warning about version 1, and then `remedy`. The warnings recur in
    /// every run of the file, so only `runyard validate` shows their source lines.
    pub(crate) fn print_version_1_warnings(&self, env: &CommandContext, remedy: &str) {
        let warnings = self.version_1_warnings();
        for warning in &warnings {
            env.printer.warn(&format!(
                "warning: {} ({})",
                escape_controls(&warning.message),
                warning.code
            ));
        }
        if !warnings.is_empty() {
            env.printer.warn(&format!("  help: {}", escape_controls(remedy)));
        }
    }
}
