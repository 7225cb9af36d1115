//! Applies `include:` to the cache key, so that a change to other files of an input keeps it, and
//! finds the patterns that match nothing.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use runyard_blobs::{BlobStore, StoreError};
use runyard_leader::resolve::{ResolveFailure, reruns_earlier_work};
use runyard_leader::stage_spec::{
    chosen_input, include_patterns, is_optional_model, may_select_nothing,
};
use runyard_pipeline::{IncludeFilter, Input, PreparationStep, Stage};
use runyard_state::entity::{ResolvedInput, ResolvedSource, Run, Task};
use runyard_types::{Cause, Digest, ProjectName};

/// The selections that one pass has computed, by tree and patterns.
#[derive(Debug, Default)]
pub(super) struct SelectedFiles(BTreeMap<(Digest, Vec<String>), Selection>);

#[derive(Debug)]
struct Selection {
    /// The digest of the selected files, or `None` if there are none.
    digest: Option<Digest>,
    /// The patterns, after they have seen every file of the tree.
    filter: IncludeFilter,
    is_tree_empty: bool,
}

impl Selection {
    /// Returns whether the tree is the empty folder of an optional model that does not exist.
    fn is_of_absent_model(&self, stage: &Stage, input: &ResolvedInput) -> bool {
        self.is_tree_empty && is_optional_model(stage, &input.name)
    }
}

impl SelectedFiles {
    /// Returns `inputs` as they count in the cache key: with a digest of the selected files in
    /// place of the root of each tree that has `include:`.
    ///
    /// # Errors
    /// Fails if an input's patterns select nothing, unless it is optional.
    pub(super) fn cache_key_inputs<'a>(
        &mut self,
        store: &BlobStore,
        run: &Run,
        stage: &Stage,
        inputs: &'a [ResolvedInput],
    ) -> Result<Cow<'a, [ResolvedInput]>, ResolveFailure> {
        let mut key_inputs = Cow::Borrowed(inputs);
        for (position, input) in inputs.iter().enumerate() {
            // A server gets the whole model, whatever its client selects.
            if stage.deployed_server().is_some() && stage.evaluates.contains(input.name.as_str()) {
                continue;
            }
            let Some(selection) = self.selection(store, &run.project, stage, input)? else {
                continue;
            };
            let digest = match (selection.digest, chosen_input(stage, &input.name)) {
                (Some(digest), _) => digest,
                (None, Some(chosen)) if chosen.optional => Digest::of(b"no files"),
                (None, Some(chosen)) => {
                    let patterns = chosen.include.join("`, `");
                    let subject = match run.pin_for(&stage.name, &chosen.source) {
                        Some(pin) => format!("this run's version, {},", pin.number),
                        None => "it".to_owned(),
                    };
                    let reason =
                        format!("{subject} has no data in `{patterns}`; {}", Input::NO_DATA_REMEDY);
                    return Err(input_failure(input, &reason));
                }
                (None, None)
                    if selection.is_of_absent_model(stage, input)
                        || may_select_nothing(stage, &input.name) =>
                {
                    Digest::of(b"no files")
                }
                (None, None) => {
                    let reason = "`include` selects none of its files; check the patterns";
                    return Err(input_failure(input, reason));
                }
            };
            key_inputs.to_mut()[position].source = ResolvedSource::Tree(digest);
        }

        Ok(key_inputs)
    }

    /// Records with each input which of its patterns match no file.
    ///
    /// # Errors
    /// Fails if one of them must match.
    pub(super) fn check_patterns(
        &mut self,
        store: &BlobStore,
        (run, stage, task): (&Run, &Stage, &Task),
        inputs: &mut [ResolvedInput],
    ) -> Result<(), ResolveFailure> {
        for input in inputs {
            // A fetched tree has only the selected files. The built-in stages have seen the others.
            let declared = stage.inputs.get(input.name.as_str());
            let fetch =
                |declared| run.pipeline.preparing_need(stage, declared, PreparationStep::Fetch);
            if declared.and_then(fetch).is_some() {
                continue;
            }

            if let Some(selection) = self.selection(store, &run.project, stage, input)?
                && !selection.is_of_absent_model(stage, input)
            {
                let subject = format!("input `{}`", input.name);
                let unmatched = match declared {
                    // Without any file, the cache key fails with a message of its own.
                    Some(declared)
                        if !reruns_earlier_work(run, task) && selection.digest.is_some() =>
                    {
                        let checked = selection.filter.require_matches(declared, &subject);
                        checked.map_err(|reason| (Cause::Failure, reason))?
                    }
                    _ => selection
                        .filter
                        .unmatched_warning("`include`", &format!("file of {subject}")),
                };
                let warnings = input.warning.take().into_iter().chain(unmatched);
                input.warning = warnings.reduce(|first, second| format!("{first}; {second}"));
            }
        }
        Ok(())
    }

    /// Returns `None` unless the input is a tree with `include:`.
    fn selection(
        &mut self,
        store: &BlobStore,
        project: &ProjectName,
        stage: &Stage,
        input: &ResolvedInput,
    ) -> Result<Option<&Selection>, ResolveFailure> {
        let ResolvedSource::Tree(root) = &input.source else { return Ok(None) };
        let include = include_patterns(stage, &input.name);
        if include.is_empty() {
            return Ok(None);
        }

        let slot = match self.0.entry((*root, include.to_vec())) {
            Entry::Occupied(known) => return Ok(Some(known.into_mut())),
            Entry::Vacant(slot) => slot,
        };
        let read_failure = |error: StoreError| {
            (Cause::Error, format!("failed to list input `{}`: {error}", input.name))
        };
        let mut tree = store.listing(project, *root).map_err(read_failure)?;
        let filter = IncludeFilter::new(include).map_err(|reason| input_failure(input, &reason))?;
        let is_tree_empty = tree.files.is_empty();
        tree.retain_files(|path| filter.matches(path));

        let digest = (!tree.files.is_empty()).then(|| store.selection_digest(project, tree));
        let digest = digest.transpose().map_err(read_failure)?;
        Ok(Some(slot.insert(Selection { digest, filter, is_tree_empty })))
    }
}

fn input_failure(input: &ResolvedInput, reason: &str) -> ResolveFailure {
    (Cause::Failure, format!("input `{}` ({}): {reason}", input.name, input.declared_source))
}

#[cfg(test)]
mod tests {
    use runyard_test_state::StateFixture;

    use super::*;
    use crate::testing::put_files;

    #[test]
    fn pattern_that_matches_nothing_fails_the_task_unless_the_input_is_optional() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let resolve = |is_optional: bool, file: &str| {
            let mut env = StateFixture::new();
            env.submit("version: 3\nname: p\nstages: { a: { run: x } }");
            let source = format!(
                "version: 3\nname: p\nstages:\n  a: {{ run: x, inputs: {{ d: {{ from: 'dataset://d', \
                 include: [en/, de/], optional: {is_optional} }} }} }}\n"
            );
            let pipeline = runyard_pipeline::parse("", &source).expect("valid").pipeline;
            let stage = &pipeline.stages[0];
            let run = env.state.runs.values().next().expect("a run");
            let task = env.state.tasks_of(run).next().expect("a task");
            let source = ResolvedSource::Tree(put_files(&store, &[(file, "1")]));
            let any_input = ResolvedInput::git(String::new(), String::new());
            let mut inputs = [ResolvedInput { name: "d".into(), source, ..any_input }];

            let mut selected = SelectedFiles::default();
            selected.check_patterns(&store, (run, stage, task), &mut inputs)?;
            selected.cache_key_inputs(&store, run, stage, &inputs).map(drop)
        };
        assert!(resolve(false, "en/a").is_err_and(|(_, reason)| reason.contains("`de/`")));
        assert!(resolve(false, "fr/a").is_err());
        assert!(resolve(true, "en/a").is_ok() && resolve(true, "fr/a").is_ok());
    }

    #[test]
    fn include_of_an_optional_model_may_select_nothing_only_while_it_is_absent() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let mut env = StateFixture::new();
        env.submit(
            "version: 3\nname: p\nstages:\n  a: { run: x, inputs: { warm: { from: 'model://m@best', \
             optional: true, include: '*.pt' } } }\n",
        );
        let run = env.state.runs.values().next().expect("a run");
        let stage = run.pipeline.stage("a").expect("a stage");
        let model_with = |files: &[(&str, &str)]| {
            let source = ResolvedSource::Tree(put_files(&store, files));
            let any_input = ResolvedInput::git(String::new(), String::new());
            [ResolvedInput { name: "warm".into(), source, ..any_input }]
        };
        let mut selected = SelectedFiles::default();

        let mut absent = model_with(&[]);
        let task = env.state.tasks_of(run).next().expect("a task");
        selected.check_patterns(&store, (run, stage, task), &mut absent).expect("listed");
        assert_eq!(absent[0].warning, None);
        assert!(selected.cache_key_inputs(&store, run, stage, &absent).is_ok());

        let present = model_with(&[("weights.bin", "1")]);
        let refusal = selected.cache_key_inputs(&store, run, stage, &present);
        assert!(refusal.is_err_and(|(_, reason)| reason.contains("selects none of its files")));
    }
}
