//! Lists the files of a test, and the other files that the training of its model has read.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use runyard_blobs::BlobStore;
use runyard_blobs::tree::FileEntry;
use runyard_leader::content_key::test_file_patterns;
use runyard_leader::stage_spec::include_patterns;
use runyard_pipeline::{IncludeFilter, Input, Stage};
use runyard_state::State;
use runyard_state::entity::{ResolvedSource, Run, TaskState};
use runyard_tables::TableFormat;
use runyard_types::{Digest, OpenedFiles, StageName};

use super::file_roles::{FileRole, is_held_out, role_of};
use super::inputs::{LISTINGS_MAX, RunInputs};
use super::overlap_stages;

/// Files by their location and content, which are the same through a snapshot and through any input.
pub(crate) type LocatedFiles = BTreeMap<(String, Digest), FileEntry>;

#[derive(Default)]
pub(crate) struct ReadFiles {
    pub(crate) test: LocatedFiles,
    /// What each stage has read, without the test itself, which a training may open to validate. Together,
    /// the rows that one stage passes to the next would look like rows that repeat by chance.
    pub(crate) training: Vec<LocatedFiles>,
    pub(crate) on_hosts: Vec<HostData>,
    /// Describes the data that could not be listed.
    pub(crate) unlisted: BTreeSet<String>,
}

/// What a stage has read on its host, which only an agent can list.
pub(crate) struct HostData {
    pub(crate) stage: StageName,
    /// Each path with its `include:` patterns, by its entry in [`ReadFiles::unlisted`].
    pub(crate) paths: BTreeMap<String, (String, Vec<String>)>,
    /// What the evaluation has read on its host.
    pub(crate) test_paths: Vec<String>,
}

/// Lists both sides for `evaluation`. Blocks.
pub(crate) fn read_files(
    store: &BlobStore,
    (state, run): (&State, &Run),
    evaluation: &Stage,
) -> ReadFiles {
    let inputs = RunInputs { store, state, run, compares_objects: false };
    let is_model = |name: &str| inputs.is_tested_model(evaluation, name);
    let models = evaluation.inputs.iter().filter(|(name, _)| is_model(name.as_str()));
    let trainers = with_lenders(run, models.map(|(_, input)| input));
    if trainers.is_empty() {
        return ReadFiles::default();
    }

    let snapshot = run.code_root.and_then(|root| store.listing(&run.project, root).ok());
    let snapshot = snapshot.map(|tree| tree.files).unwrap_or_default();
    let mut lister = Lister { inputs, snapshot, unlisted: BTreeSet::new() };
    let stages = run.pipeline.user_stages().filter(|stage| trainers.contains(&stage.name));
    let read: Vec<_> = stages.map(|stage| (&stage.name, lister.read_by(stage))).collect();
    let (test, makers) = lister.test(evaluation, &read);

    // The stage that splits the data has read the test data, of course.
    let others = read.into_iter().filter(|(name, _)| !makers.contains(*name));
    let mut training = Vec::from_iter(others.map(|(_, files)| files));
    for files in &mut training {
        files.retain(|key, _| !test.contains_key(key));
    }

    let of_test = host_paths(inputs, evaluation).into_values();
    let test_paths: Vec<_> = of_test.map(|(path, _)| path).collect();
    let on_hosts = (run.pipeline.user_stages())
        .filter(|stage| trainers.contains(&stage.name) && !makers.contains(&stage.name))
        .map(|stage| HostData {
            stage: stage.name.clone(),
            paths: host_paths(inputs, stage),
            test_paths: test_paths.clone(),
        })
        // A fork chooses its test, and so could probe the data with it.
        .filter(|data| !data.paths.is_empty() && !run.policy.is_fork())
        .collect();
    ReadFiles { test, training, on_hosts, unlisted: lister.unlisted }
}

/// Returns the [`HostData::paths`] of `stage`.
fn host_paths(inputs: RunInputs<'_>, stage: &Stage) -> BTreeMap<String, (String, Vec<String>)> {
    let RunInputs { state, run, .. } = inputs;
    let mut paths = BTreeMap::new();
    for task in state.stage_tasks(&run.project, &run.name, &stage.name) {
        let read = task.result.reads.iter().flat_map(|reads| reads.host.keys());
        // The root stands for unknown paths.
        for path in read.filter(|path| *path != "/") {
            paths.insert(host_note(run, path), (path.clone(), Vec::new()));
        }
    }
    for input in inputs.inputs_read(stage) {
        // Of a version in place, only the listed files count.
        if let ResolvedSource::Mount { path, listing: None, .. } = &input.source
            && inputs.may_be_data(stage, &input.name)
        {
            let include = include_patterns(stage, &input.name).to_vec();
            paths.insert(input_note(stage, &input.name), (path.clone(), include));
        }
    }
    paths
}

fn host_note(run: &Run, path: &str) -> String {
    format!("{} (on a host)", if run.policy.is_fork() { "data" } else { path })
}

fn input_note(stage: &Stage, name: &str) -> String {
    format!("input `{name}` of {} (not stored)", stage.name)
}

/// Returns the stages from whose results `inputs` come, directly or not.
fn with_lenders<'a>(run: &Run, inputs: impl Iterator<Item = &'a Input>) -> BTreeSet<StageName> {
    let producers: BTreeSet<_> = inputs.filter_map(|it| it.source.stage().cloned()).collect();
    &run.pipeline.lenders(&producers) | &producers
}

struct Lister<'a> {
    inputs: RunInputs<'a>,
    snapshot: Vec<FileEntry>,
    unlisted: BTreeSet<String>,
}

impl Lister<'_> {
    /// Returns the test's files, and the stages that made them. `trained_on` is what each stage before
    /// the model has read.
    fn test(
        &mut self,
        evaluation: &Stage,
        trained_on: &[(&StageName, LocatedFiles)],
    ) -> (LocatedFiles, BTreeSet<StageName>) {
        let inputs = self.inputs;
        let from = evaluation.examples.as_ref().map(|examples| &examples.from);
        // Otherwise the code may take only one split of the files, or share a corpus with the training.
        let may_be_test = |key: &(String, Digest), file: &FileEntry| {
            role_of(file.path.as_str()) == FileRole::Examples
                && (is_held_out(&key.0) || trained_on.iter().all(|(_, it)| !it.contains_key(key)))
        };

        let checks = overlap_stages(inputs.run, evaluation);
        let (mut test, mut sources, mut is_in_inputs) = (LocatedFiles::new(), Vec::new(), false);
        for (name, input) in &evaluation.inputs {
            let is_declared = evaluation.test.as_ref().is_none_or(|it| it.inputs.contains(name));
            if inputs.is_tested_model(evaluation, name.as_str()) || from.is_none() && !is_declared {
                continue;
            }
            let mut files = self.input_files(evaluation, name.as_str(), input);
            let place = input.place(name);
            files.retain(|key, file| match from {
                Some(from) => Path::new(&place).join(file.path.as_str()).starts_with(from),
                None => may_be_test(key, file),
            });
            is_in_inputs |= !files.is_empty();

            // Captured rows are kept apart by their time, and an `overlap:` decides for its own test.
            let is_checked = checks.iter().any(|(_, it)| it.test.input.source == input.source);
            if !files.is_empty() && input.rows.is_none() && !is_checked {
                test.extend(files);
                sources.push(input);
            }
        }

        let mut files = match (from, &evaluation.test) {
            (Some(_), _) if is_in_inputs => LocatedFiles::new(),
            (Some(from), _) => self.snapshot_files(|path| Path::new(path).starts_with(from)),
            (None, Some(declared)) => {
                let patterns = test_file_patterns(declared);
                self.snapshot_files(|path| patterns.matches(path))
            }
            (None, None) => {
                let opened = self.opened_by(evaluation);
                self.snapshot_files(|it| TableFormat::of_path(it).is_some() && opened.contains(it))
            }
        };
        files.retain(|key, file| from.is_some() || may_be_test(key, file));
        test.extend(files);
        (test, with_lenders(inputs.run, sources.into_iter()))
    }

    /// Returns the files of the snapshot that `stage` opened, and those of its inputs.
    fn read_by(&mut self, stage: &Stage) -> LocatedFiles {
        let opened = self.opened_by(stage);
        let mut files = self.snapshot_files(|path| opened.contains(path));
        for (name, input) in &stage.inputs {
            files.extend(self.input_files(stage, name.as_str(), input));
        }
        files
    }

    fn opened_by(&mut self, stage: &Stage) -> OpenedFiles {
        let RunInputs { state, run, .. } = self.inputs;
        let tasks = state.stage_tasks(&run.project, &run.name, &stage.name).filter(|task| {
            task.state == TaskState::Succeeded && task.sweep().is_none() && task.variant.is_none()
        });

        let mut opened = OpenedFiles::default();
        for reads in tasks.map(|task| task.result.reads.as_deref()) {
            if let Some(files) = reads.and_then(|reads| reads.files.as_ref()) {
                opened.0.extend(files.0.iter().cloned());
            } else if !self.snapshot.is_empty() {
                self.unlisted
                    .insert(format!("the files that {} opened (not observed)", stage.name));
            }
            let on_host = reads.into_iter().flat_map(|reads| reads.host.keys());
            self.unlisted.extend(on_host.map(|path| host_note(run, path)));
        }
        opened
    }

    fn snapshot_files(&self, is_wanted: impl Fn(&str) -> bool) -> LocatedFiles {
        locate("file:.", self.snapshot.iter().filter(|file| is_wanted(file.path.as_str())))
    }

    /// Returns the selected files of an input, unless it is a model.
    fn input_files(&mut self, stage: &Stage, name: &str, declared: &Input) -> LocatedFiles {
        let inputs @ RunInputs { store, run, .. } = self.inputs;
        let mut files = LocatedFiles::new();
        let resolved = inputs
            .inputs_read(stage)
            .filter(|it| it.name == name && inputs.may_be_data(stage, name));
        for input in resolved.take(LISTINGS_MAX) {
            let tree = match &input.source {
                ResolvedSource::Tree(root) if !declared.streamed => {
                    store.listing(&run.project, *root).ok()
                }
                _ => None,
            };
            let filter = IncludeFilter::new(include_patterns(stage, name)).ok();
            let Some((tree, filter)) = tree.zip(filter) else {
                self.unlisted.insert(input_note(stage, name));
                continue;
            };
            let selected = tree.files.iter().filter(|file| filter.matches(file.path.as_str()));
            files.extend(locate(&declared.source.to_string(), selected));
        }
        files
    }
}

fn locate<'a>(source: &str, files: impl Iterator<Item = &'a FileEntry>) -> LocatedFiles {
    let located =
        |file: &FileEntry| ((location(source, file.path.as_str()), file.chunks.id), file.clone());
    files.filter(|file| file.size > 0).map(located).collect()
}

/// Returns where a file of `source` is: its path in the repository, or its address without a version.
fn location(source: &str, path: &str) -> String {
    let base = match source.strip_prefix("file:") {
        Some(base) => base.trim_start_matches("./"),
        None => source.rsplit_once('@').map_or(source, |(unversioned, _)| unversioned),
    };
    match base.trim_end_matches('/') {
        "" | "." => path.to_owned(),
        // A source that is one file has only that file's name in its listing.
        base if path.contains('.') && Path::new(base).ends_with(path) => base.to_owned(),
        base => format!("{base}/{path}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_has_one_location_through_every_source() {
        for (source, path) in
            [("file:.", "data/a.csv"), ("file:data/", "a.csv"), ("file:./data/a.csv", "a.csv")]
        {
            assert_eq!(location(source, path), "data/a.csv");
        }
        assert_eq!(location("dataset://d@latest", "a.csv"), location("dataset://d@3", "a.csv"));
        assert_ne!(location("file:train", "cat/1.jpg"), location("file:test", "cat/1.jpg"));
    }
}
