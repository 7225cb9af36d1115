//! Stores with a run the warnings that its gates' reports repeat, because the run does not keep the text
//! of its pipeline file.

use std::collections::BTreeSet;

use runyard_pipeline::{
    Pipeline, StageKind, StageWarning, all_snapshot_warnings, test_helper_warnings,
};
use runyard_proto::v1::CodeFile;
use runyard_support::truncate_with_ellipsis;

/// Maximum number of warnings in a run's log entry.
const WARNINGS_MAX: usize = 40;
const MESSAGE_BYTES_MAX: usize = 500;

/// Gives `pipeline` the warnings about its gates and their evaluations: from `warnings`, and about the
/// snapshot's `files`. `full` has all stages of the file.
pub(super) fn add(
    pipeline: &mut Pipeline,
    full: &Pipeline,
    mut warnings: Vec<StageWarning>,
    files: &[CodeFile],
    read_file: &dyn Fn(&str) -> Option<String>,
) {
    let mut stages = BTreeSet::new();
    for stage in &pipeline.stages {
        if let StageKind::Gate(gate) = &stage.kind {
            stages.extend(gate.evaluations().chain([&stage.name]));
        }
    }
    if stages.is_empty() {
        return;
    }

    let paths = Vec::from_iter(files.iter().map(|file| file.path.as_str()));
    warnings.extend(all_snapshot_warnings(full, &paths));
    warnings.extend(test_helper_warnings(full, &paths, read_file));
    warnings.retain(|warning| stages.contains(&warning.stage));

    // Silenced warnings stay, because a pull request gets its base's list later. The limit
    // drops them first.
    warnings.sort_by_key(|warning| full.ignored_warnings.contains(&warning.code));
    warnings.truncate(WARNINGS_MAX);
    for warning in &mut warnings {
        warning.message = truncate_with_ellipsis(&warning.message, MESSAGE_BYTES_MAX);
    }
    pipeline.verdict_warnings = warnings;
}
