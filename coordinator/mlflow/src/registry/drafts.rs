//! Shows a run that may not promote the changes that it asked for, so that its scripts work as in a
//! release. These *drafts* are kept with its tasks, and never reach the registry.

use std::collections::BTreeMap;

use runyard_state::entity::{DraftChange, ModelNotes, ModelVersion};
use runyard_types::TimestampMs;

use super::catalog::RegisteredModel;
use super::details::VersionDetails;

impl RegisteredModel<'_> {
    /// Applies `drafts`, which were made after `drafted_ms`, to this view of the model.
    pub(super) fn apply_drafts(&mut self, drafts: &[DraftChange], drafted_ms: u64) {
        // A task that ended earlier may have changed a version of one that ended later.
        let (versions, others): (Vec<_>, Vec<_>) =
            drafts.iter().partition(|change| change.added_version().is_some());
        for change in versions.into_iter().chain(others) {
            self.details.updated_ms = self.details.updated_ms.max(drafted_ms) + 1;
            self.apply_draft(change);
        }
    }

    fn apply_draft(&mut self, change: &DraftChange) {
        match change {
            DraftChange::Model { name, notes } => {
                self.details.name.clone_from(name);
                apply_notes(notes, &mut self.details.description, &mut self.details.tags);
            }
            DraftChange::Version { number, tree, source, run_id, notes } => {
                let created_at = TimestampMs(self.details.updated_ms);
                let (version, _) = self.drafted.entry(*number).or_insert_with(|| {
                    let (source, run_id) = (source.clone(), run_id.clone());
                    let details = VersionDetails { source, run_id, ..VersionDetails::default() };
                    (ModelVersion::new(*number, tree.root, created_at), details)
                });
                apply_notes(notes, &mut version.description, &mut version.tags);
            }
            DraftChange::VersionNotes { number, notes } => {
                if let Some((version, _)) = self.version_to_change(*number) {
                    apply_notes(notes, &mut version.description, &mut version.tags);
                }
            }
            DraftChange::Archive { number, is_archived } => {
                if let Some((_, details)) = self.version_to_change(*number) {
                    details.is_archived = *is_archived;
                }
            }
            DraftChange::Alias { alias, number: Some(number) } => {
                self.aliases.insert(alias.to_string(), *number);
            }
            DraftChange::Alias { alias, number: None } => {
                self.aliases.remove(alias.as_str());
            }
        }
    }

    fn version_to_change(&mut self, number: u64) -> Option<&mut (ModelVersion, VersionDetails)> {
        let (version, details) = self.find(number)?;
        let copy = (version.clone(), details);
        Some(self.drafted.entry(number).or_insert(copy))
    }
}

/// Sets the description and the tags that `notes` has, and removes the tags without a value.
pub(super) fn apply_notes(
    notes: &ModelNotes,
    description: &mut String,
    tags: &mut BTreeMap<String, String>,
) {
    if let Some(text) = &notes.description {
        description.clone_from(text);
    }
    for (key, value) in &notes.tags {
        match value {
            Some(value) => tags.insert(key.clone(), value.clone()),
            None => tags.remove(key),
        };
    }
}
