//! Tells what a pull request changes in a pipeline file from what its base branch has changed meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_leader::triggers::NoRun;
use runyard_pipeline::{Pipeline, PullRequestTrigger, StageKind, changed_gates, resolve_params};
use runyard_state::entity::CheckOutcome;
use runyard_types::FrozenText::InvalidOnBase;
use runyard_types::StageName;

use super::files::{PipelineFile, ValidFile};
use super::pass::Failure;

/// One pipeline file at the commits that matter for a pull request.
pub(super) struct FileVersions<'a> {
    /// At the head or the merge, whichever runs.
    pub(super) judged: &'a PipelineFile,
    /// At the head of the base branch.
    pub(super) base: &'a PipelineFile,
    /// Where the branch left the base. `None` unless the commit that runs is behind.
    pub(super) merge_base: Option<&'a PipelineFile>,
}

/// How the gates that run differ from those of the base branch.
pub(super) struct GateChanges {
    /// The stages that the pull request changes, which an operator must approve.
    pub(super) own: Vec<StageName>,
    /// Whether others differ because the base has changed them.
    pub(super) has_newer_on_base: bool,
}

impl<'a> FileVersions<'a> {
    /// Returns the file that runs, or why it cannot. `base` is the name of the base branch.
    pub(super) fn judged_file(
        &self,
        path: &str,
        base: &str,
    ) -> Result<&'a Arc<ValidFile>, Failure> {
        if self.is_unusable_only_because_behind() {
            let reason = format!(
                "the branch is behind {base}, which has since added or repaired {path}; merge or \
                 rebase"
            );
            return Err(NoRun::Reported(CheckOutcome::Waiting(reason)).into());
        }

        let judged: &'a PipelineFile = self.judged;
        judged.valid(path).map_err(|errors| match self.base {
            PipelineFile::Invalid(on_base) if *on_base == errors => Failure::invalid(format!(
                "{path}{InvalidOnBase}{base} itself, and must be repaired there first\n{errors}"
            )),
            _ => Failure::invalid(errors),
        })
    }

    /// Returns `judged` with the `ignore-warnings` of the base branch, so that a pull request cannot hide
    /// a warning from its reviewer.
    pub(super) fn with_ignored_warnings_of_base(&self, judged: &ValidFile) -> Arc<ValidFile> {
        let mut parsed = judged.parsed.clone();
        parsed.pipeline.ignored_warnings =
            self.base.pipeline().map(|base| base.ignored_warnings.clone()).unwrap_or_default();
        Arc::new(ValidFile { text: judged.text.clone(), parsed })
    }

    /// Returns whether the file is missing or invalid just as it was before the base corrected that.
    fn is_unusable_only_because_behind(&self) -> bool {
        let is_inherited = match (self.judged, self.merge_base) {
            (PipelineFile::Missing, Some(PipelineFile::Missing)) => true,
            (PipelineFile::Invalid(errors), Some(PipelineFile::Invalid(old))) => errors == old,
            _ => false,
        };
        is_inherited && self.base.pipeline().is_some()
    }

    /// Compares the gates of `judged`. If the base branch's file is invalid, its gates are unknown, so
    /// a pipeline without gates needs approval too.
    pub(super) fn gate_changes(&self, judged: &Pipeline) -> GateChanges {
        let Some(base) = self.base.pipeline() else {
            let is_gate = |kind: &StageKind| matches!(kind, StageKind::Gate(_));
            let has_gates = judged.stages.iter().any(|stage| is_gate(&stage.kind));
            let stages = judged.stages.iter().filter(|stage| !has_gates || is_gate(&stage.kind));
            let own = stages.map(|stage| stage.name.clone()).collect();
            return GateChanges { own, has_newer_on_base: false };
        };

        let merge_base = self.merge_base.and_then(PipelineFile::pipeline).unwrap_or(base);
        let edited = changed_gates(judged, merge_base);
        let (own, inherited): (Vec<_>, Vec<_>) =
            changed_gates(judged, base).into_iter().partition(|gate| edited.contains(gate));
        GateChanges { own, has_newer_on_base: !inherited.is_empty() }
    }

    /// Returns the parameters of the base's `trigger`, or those of the merge base's trigger if `judged`
    /// is too old to take them.
    pub(super) fn params(
        &self,
        judged: &Pipeline,
        trigger: &PullRequestTrigger,
    ) -> BTreeMap<String, String> {
        let rejects = |pipeline: &Pipeline| {
            let values = trigger.params.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            resolve_params(pipeline, values).is_err()
        };

        match self.merge_base.and_then(PipelineFile::pipeline) {
            Some(old) if rejects(judged) && rejects(old) => {
                let old_trigger = old.triggers.pull_request.as_ref();
                old_trigger.map(|trigger| trigger.params.clone()).unwrap_or_default()
            }
            _ => trigger.params.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(keys: &str, min: f64) -> PipelineFile {
        let text = format!(
            "version: 3\nname: p\n{keys}stages:\n  eval: {{ run: x, results: rows.csv }}\n  gate:\n    \
             gate: {{ results: eval, checks: {{ a: {{ metric: correct, min: {min} }} }} }}\n"
        );
        let parsed = runyard_pipeline::parse("runyard.yaml", &text).expect("a valid file");
        PipelineFile::Valid(Arc::new(ValidFile { text, parsed }))
    }

    #[test]
    fn pull_request_silences_the_warnings_that_its_base_does() {
        let [judged, base] =
            &["RY0507", "RY0503"].map(|code| file(&format!("ignore-warnings: {code}\n"), 0.5));
        let versions = FileVersions { judged, base, merge_base: None };
        let file = versions.with_ignored_warnings_of_base(judged.valid("").expect("a valid file"));
        let ignored = &file.parsed.pipeline.ignored_warnings;
        assert!(ignored.contains("RY0503") && !ignored.contains("RY0507"));
    }

    #[test]
    fn gate_counts_as_changed_only_if_the_pull_request_changed_it() {
        // The gate's `min` at the head, the merge base and the base; the changed gates; the base's news.
        for (mins, expected) in [
            ([0.5, 0.5, 0.6], (0, true)),
            ([0.4, 0.5, 0.5], (1, false)),
            ([0.4, 0.5, 0.6], (1, false)),
            ([0.6, 0.5, 0.6], (0, false)),
        ] {
            let [judged, merge_base, base] = &mins.map(|min| file("", min));
            let versions = FileVersions { judged, base, merge_base: Some(merge_base) };
            let gates = versions.gate_changes(judged.pipeline().expect("a pipeline"));
            assert_eq!((gates.own.len(), gates.has_newer_on_base), expected, "{mins:?}");
        }
    }

    #[test]
    fn parameter_or_file_that_the_base_added_is_not_missed_but_a_removed_one_is() {
        let keys = "params: { epochs: { type: int, default: 9 } }\n\
                    triggers: { pull_request: { params: { epochs: 2 } } }\n";
        let (old, base, missing) = (&file("", 0.5), &file(keys, 0.5), &PipelineFile::Missing);
        let trigger = base.pipeline().and_then(|it| it.triggers.pull_request.as_ref());
        let param_count = |merge_base| {
            let versions = FileVersions { judged: old, base, merge_base: Some(merge_base) };
            versions.params(old.pipeline().expect("a pipeline"), trigger.expect("a trigger")).len()
        };
        assert_eq!((param_count(old), param_count(base)), (0, 1));

        let is_excused = |merge_base| {
            FileVersions { judged: missing, base, merge_base }.is_unusable_only_because_behind()
        };
        assert_eq!([Some(missing), Some(old), None].map(is_excused), [true, false, false]);
    }
}
