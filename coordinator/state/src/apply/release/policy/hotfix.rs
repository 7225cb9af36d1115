//! The rules for a new server around the live weights.
//!
//! A *hotfix* takes those weights through the gate with `--reuse`. A run that leaves the gate out
//! must not give them other feature code unasked.

use runyard_pipeline_model::ModelAt;

use crate::entity::{Objection, ObjectionKind, ReleaseSources, Run, promoted_alias};
use crate::state::State;

/// Maximum number of files that a message names.
const FILES_SHOWN_MAX: usize = 10;

impl State {
    /// Names the first few of a server's changed `files`.
    pub fn list_changed_files(files: &[String]) -> String {
        match files.split_at_checked(FILES_SHOWN_MAX) {
            Some((shown, rest @ [_, ..])) => {
                format!("{} and {} more", shown.join(", "), rest.len())
            }
            _ => files.join(", "),
        }
    }

    /// Returns whether `run` reuses results, and its gates promote only weights that their aliases have
    /// already. Such a release says nothing about the next model, so it ends no pin.
    pub(super) fn is_hotfix(&self, run: &Run) -> bool {
        if !self.version_judges_hotfixes() || run.policy.reuses.is_none() {
            return false;
        }

        let gates = run.pipeline.stages.iter().filter_map(|it| Some((it, promoted_alias(it)?)));
        let mut gates = gates.peekable();
        gates.peek().is_some()
            && gates.all(|(gate, alias)| {
                let ModelAt::Alias(name) = &alias.at else { return false };
                let settled = self.alias_targets((&run.project, &alias.name, name)).settled;
                let root =
                    settled.and_then(|it| self.model_root(&run.project, &alias.name, it.version));
                root.is_some() && root == self.gate_candidate(run, gate)
            })
    }
}

pub(super) fn unjudged_files_objection(sources: &ReleaseSources) -> Option<Objection> {
    let files = &sources.unjudged_files;
    if files.is_empty() {
        return None;
    }

    let names = State::list_changed_files(files);
    let message = format!(
        "this run changes {names}, which the training uses too, and no gate has passed that change with \
         these weights"
    );
    Some(Objection { kind: ObjectionKind::UnjudgedFiles, message })
}
