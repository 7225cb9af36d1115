//! Tells training state from the other files in a checkpoint directory.
//!
//! A file's *step group* is the directory of one training step that contains it, or empty if none.

use super::names::{self, FileRole, step_group_of};
use super::scan::{FolderScan, ScannedEntry};

/// Decides which files of a scan hold training state. Only those make a checkpoint.
pub(super) struct StateRules {
    /// Whether the scan has weights that are more than a finished model.
    has_weights: bool,
    /// Whether a finished model (an export) outside step directories is only a result of the stage,
    /// because the scan has checkpoints under other names.
    ignores_exports: bool,
}

impl StateRules {
    pub(super) fn from_scan(scan: &FolderScan) -> Self {
        let weights = || scan.files.iter().filter(|(_, entry)| entry.role == FileRole::Weights);
        let is_checkpoint = |path: &str| {
            !step_group_of(path).is_empty()
                || names::is_self_contained(path)
                || names::file_name(path) == "training_args.bin"
        };
        // Accelerate's `save_state` uses the name of an export for a part of its checkpoint.
        let is_accelerate = |path: &str| {
            step_group_of(path).is_empty() && names::file_name(path).starts_with("random_states_")
        };
        // If all checkpoints are named like exports, as below `final-run/`, they still count.
        let outranks_exports = |path: &str| {
            let is_named_final = step_group_of(path).is_empty()
                && names::is_self_contained(path)
                && names::is_model_export(path);
            is_checkpoint(path) && !is_named_final
        };

        Self {
            has_weights: weights()
                .any(|(path, _)| !names::is_model_export(path) || is_checkpoint(path)),
            ignores_exports: weights().any(|(path, _)| outranks_exports(path))
                && !weights().any(|(path, _)| is_accelerate(path)),
        }
    }

    pub(super) fn is_training_state(&self, path: &str, entry: &ScannedEntry) -> bool {
        let is_outside_step_dir = step_group_of(path).is_empty();
        match entry.role {
            FileRole::Weights => {
                !(is_outside_step_dir && self.ignores_exports && names::is_model_export(path))
            }
            FileRole::Data => !self.has_weights || (!is_outside_step_dir && entry.is_renamed),
            FileRole::Auxiliary | FileRole::Log => false,
        }
    }
}
