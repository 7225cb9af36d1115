//! Lists the files of a test, and the other files that the training of its model has read.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use md5::{Digest as _, Md5};
use runyard_blobs::BlobStore;
use runyard_blobs::tree::FileEntry;
use runyard_checks::{is_named_after, wanted_split};
use runyard_leader::content_key::test_file_patterns;
use runyard_leader::preparation::pinned_objects;
use runyard_leader::stage_spec::include_patterns;
use runyard_pipeline::{ExampleLayout, IncludeFilter, Input, Stage};
use runyard_state::State;
use runyard_state::entity::{ResolvedSource, Run, TaskState};
use runyard_tables::{Splits, TableFormat};
use runyard_types::{Digest, OpenedFiles, StageName};
use serde::{Deserialize, Serialize};

use super::file_roles::{FileRole, is_held_out, role_of};
use super::inputs::{LISTINGS_MAX, RunInputs, object_id};
use super::overlap_stages;

/// Maximum size of a test's file that is read for its MD5. A larger one is uploaded in parts, as a rule.
const MD5_BYTES_MAX: u64 = 256 << 20;

/// Files by their location and content, which are the same through a snapshot and through any input.
pub(crate) type LocatedFiles = BTreeMap<(String, Digest), FileEntry>;

#[derive(Default)]
pub(crate) struct ReadFiles {
    pub(crate) test: LocatedFiles,
    /// What each stage has read, without the test itself, which a training may open to validate. Together,
    /// the rows that one stage passes to the next would look like rows that repeat by chance.
    pub(crate) training: Vec<LocatedFiles>,
    pub(crate) on_hosts: Vec<HostData>,
    /// The evaluation with the paths of all `on_hosts`, if its mounts are to be compared with `training`.
    pub(crate) test_host: Option<HostData>,
    /// The files of the test, and the objects that the training streams, by location and ETag or hash.
    pub(crate) test_objects: Vec<(String, Digest)>,
    pub(crate) streamed: Vec<(String, Digest)>,
    /// Describes the data that could not be listed.
    pub(crate) unlisted: BTreeSet<String>,
}

/// What a stage has read on its host, which only an agent can list.
pub(crate) struct HostData {
    pub(crate) stage: StageName,
    /// Each path by its entry in [`ReadFiles::unlisted`].
    pub(crate) paths: BTreeMap<String, HostPath>,
    /// The evaluation's mounts that hold the test, by the same key.
    pub(crate) test_mounts: BTreeMap<String, HostPath>,
    /// What the evaluation has read on its host.
    pub(crate) test_paths: Vec<String>,
}

/// A file or folder on a host, and the files that a stage takes of it.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct HostPath {
    pub(crate) root: String,
    pub(crate) include: Vec<String>,
    /// The files of a version in place, unless its manifest is too large. The share may have gained others.
    pub(crate) listed: Option<Vec<String>>,
    /// Its place in the evaluation's working directory, and what `examples:` takes of that directory.
    pub(crate) examples: Option<(PathBuf, ExampleFiles)>,
    /// The source of the evaluation's input, by which its files get their [`location`].
    pub(crate) source: String,
    /// Whether `test:` lists it.
    pub(crate) is_declared_test: bool,
}

/// The files that `examples:` takes, stored or mounted, by their paths from the working directory.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ExampleFiles {
    pub(crate) from: PathBuf,
    /// The files that the rows name, if they name any. Only tables count in `from` then.
    pub(crate) named: Option<BTreeSet<PathBuf>>,
    filter: BTreeMap<String, String>,
}

impl ExampleFiles {
    pub(crate) fn contains(&self, path: &Path) -> bool {
        let Some(named) = &self.named else { return path.starts_with(&self.from) };
        let is_table = || path.to_str().is_some_and(|it| TableFormat::of_path(it).is_some());
        named.contains(path) || path.starts_with(&self.from) && is_table()
    }

    /// Removes the tables that `where` leaves out by their names.
    pub(crate) fn remove_other_splits<K: Ord, V>(
        &self,
        files: &mut BTreeMap<K, V>,
        path_of: impl Fn(&V) -> PathBuf,
    ) {
        let name_of = |file: &V| {
            let path = path_of(file);
            let is_named = self.named.as_ref().is_some_and(|it| it.contains(&path));
            let name = path.strip_prefix(&self.from).ok()?.to_str()?;
            (!is_named && TableFormat::of_path(name).is_some()).then(|| name.to_owned())
        };
        let names: Vec<String> = files.values().filter_map(name_of).collect();
        let splits = Splits::of_tables(&Vec::from_iter(names.iter().map(String::as_str)));
        let is_wanted = |it: &str| is_named_after(it, wanted_split(&self.filter), splits.as_ref());
        if names.iter().any(|name| is_wanted(name)) {
            files.retain(|_, file| name_of(&*file).is_none_or(|name| is_wanted(&name)));
        }
    }
}

/// Lists both sides for `evaluation`. `named` has the files that the test's rows name, by their paths
/// from the working directory. Blocks.
pub(crate) fn read_files(
    store: &BlobStore,
    (state, run): (&State, &Run),
    evaluation: &Stage,
    named: &BTreeSet<PathBuf>,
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
    let mut lister =
        Lister { inputs, snapshot, found: ReadFiles::default(), test_mounts: BTreeMap::new() };
    let stages = run.pipeline.user_stages().filter(|stage| trainers.contains(&stage.name));
    let read: Vec<_> = stages.map(|stage| (&stage.name, lister.read_by(stage))).collect();
    let (test, makers) = lister.test(evaluation, named, &read);

    // The stage that splits the data has read the test data, of course.
    let others = read.into_iter().filter(|(name, _)| !makers.contains(*name));
    let mut training = Vec::from_iter(others.map(|(_, files)| files));
    for files in &mut training {
        files.retain(|key, _| !test.contains_key(key));
    }

    let Lister { mut found, test_mounts, .. } = lister;
    let test_paths: Vec<_> =
        host_paths(inputs, evaluation).into_values().map(|it| it.root).collect();
    let (stages, mut streamed_sizes) = (run.pipeline.user_stages(), BTreeSet::<u64>::new());
    for stage in stages.filter(|it| trainers.contains(&it.name) && !makers.contains(&it.name)) {
        for (name, input) in stage.inputs.iter().filter(|(_, input)| input.streamed) {
            let pinned = pinned_objects(store, (state, run, stage), input).unwrap_or_default();
            streamed_sizes.extend(pinned.iter().map(|object| object.size));
            found.streamed.extend(objects(inputs, stage, name.as_str(), |_| true));
        }
        let paths = host_paths(inputs, stage);
        // A fork chooses its test, and so could probe the data with it.
        if !paths.is_empty() && !run.policy.is_fork() {
            let (test_mounts, test_paths) = (test_mounts.clone(), test_paths.clone());
            found.on_hosts.push(HostData {
                stage: stage.name.clone(),
                paths,
                test_mounts,
                test_paths,
            });
        }
    }

    // A fork chooses its training data too, and so could probe the test with it.
    if !test_mounts.is_empty() && !run.policy.is_fork() {
        let paths = found.on_hosts.iter().flat_map(|data| data.paths.clone()).collect();
        let stage = evaluation.name.clone();
        found.test_host = Some(HostData { stage, paths, test_mounts, test_paths });
    }

    // A stored file gets the ETag that a bucket would give it.
    let pinned: BTreeSet<_> = found.test_objects.iter().map(|(at, _)| at.clone()).collect();
    for ((at, id), file) in test.iter().filter(|((at, _), _)| !pinned.contains(at)) {
        let read = || file.read(&store.chunk_source(&run.project), MD5_BYTES_MAX).ok();
        let bytes = streamed_sizes.contains(&file.size).then(read).flatten();
        let etag = bytes.map(|bytes| hex::encode(Md5::digest(bytes)));
        let id = etag.map_or(*id, |etag| object_id(file.size, Some(&etag), None));
        found.test_objects.push((at.clone(), id));
    }
    ReadFiles { test, training, ..found }
}

/// Returns the [`HostData::paths`] of `stage`.
fn host_paths(inputs: RunInputs<'_>, stage: &Stage) -> BTreeMap<String, HostPath> {
    let RunInputs { state, run, .. } = inputs;
    let mut paths = BTreeMap::new();
    for task in state.stage_tasks(&run.project, &run.name, &stage.name) {
        let read = task.result.reads.iter().flat_map(|reads| reads.host.keys());
        // The root stands for unknown paths.
        for path in read.filter(|path| *path != "/") {
            paths.insert(
                host_note(run, path),
                HostPath { root: path.clone(), ..HostPath::default() },
            );
        }
    }
    for name in stage.inputs.keys().map(|name| name.as_str()) {
        paths.extend(mount_of(inputs, stage, name).map(|mount| (input_note(stage, name), mount)));
    }
    paths
}

/// Returns what `stage` takes of its input `name`, if that is data in a mount or in place on a share.
fn mount_of(inputs: RunInputs<'_>, stage: &Stage, name: &str) -> Option<HostPath> {
    let RunInputs { store, state, run, .. } = inputs;
    let input =
        inputs.inputs_read(stage).find(|it| it.name == name && inputs.may_be_data(stage, name))?;
    let ResolvedSource::Mount { path, .. } = &input.source else { return None };
    let listed = pinned_objects(store, (state, run, stage), stage.inputs.get(name)?);
    Some(HostPath {
        root: path.clone(),
        include: include_patterns(stage, name).to_vec(),
        listed: listed.map(|files| files.into_iter().map(|file| file.path).collect()),
        ..HostPath::default()
    })
}

/// Locates the pinned objects of the input `name` that have a wanted path, unless it is a model.
fn objects(
    inputs: RunInputs<'_>,
    stage: &Stage,
    name: &str,
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<(String, Digest)> {
    let Some(input) = stage.inputs.get(name).filter(|_| inputs.may_be_data(stage, name)) else {
        return Vec::new();
    };
    let (files, source) = (inputs.list_objects(stage, input), input.source.to_string());
    let wanted = files.into_iter().flatten().filter(|file| is_wanted(&file.path));
    wanted.map(|file| (location(&source, &file.path), file.content)).collect()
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
    found: ReadFiles,
    test_mounts: BTreeMap<String, HostPath>,
}

impl Lister<'_> {
    /// Returns the test's files, and the stages that made them. `trained_on` is what each stage before
    /// the model has read.
    fn test(
        &mut self,
        evaluation: &Stage,
        named: &BTreeSet<PathBuf>,
        trained_on: &[(&StageName, LocatedFiles)],
    ) -> (LocatedFiles, BTreeSet<StageName>) {
        let inputs = self.inputs;
        let from = evaluation.examples.as_ref().map(|examples| &examples.from);
        let is_in_from = |path: &Path| from.is_none_or(|it| path.starts_with(it));
        let layout = evaluation.examples.as_ref().map(|it| &it.layout);
        let columns = if let Some(ExampleLayout::Rows(it)) = layout { Some(it) } else { None };
        let examples = ExampleFiles {
            from: from.map(PathBuf::from).unwrap_or_default(),
            named: columns.filter(|it| !it.files.is_empty()).map(|_| named.clone()),
            filter: columns.map(|it| it.filter.clone()).unwrap_or_default(),
        };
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
            let placed = |path: &str| Path::new(&place).join(path);
            let is_example = |path: &str| examples.contains(&placed(path));
            files.retain(|key, file| {
                is_example(file.path.as_str()) && (from.is_some() || may_be_test(key, file))
            });
            examples.remove_other_splits(&mut files, |file| placed(file.path.as_str()));
            is_in_inputs |= files.values().any(|file| is_in_from(&placed(file.path.as_str())));

            // Captured rows are kept apart by their time, and an `overlap:` decides for its own test.
            let is_checked = checks.iter().any(|(_, it)| it.test.input.source == input.source);
            if input.rows.is_some() || is_checked {
                continue;
            }
            sources.extend((!files.is_empty()).then_some(input));
            test.extend(files);
            self.found.test_objects.extend(objects(inputs, evaluation, name.as_str(), is_example));

            let mut wanted = named.iter().chain([&examples.from]);
            if (wanted.any(|path| path.starts_with(&place)) || is_in_from(&placed("")))
                && let Some(mut mount) = mount_of(inputs, evaluation, name.as_str())
            {
                let mut own = examples.clone();
                if let Some(named) = &mut own.named {
                    named.retain(|path| path.starts_with(&place));
                }
                mount.examples = from.map(|_| (PathBuf::from(&place), own));
                mount.source = input.source.to_string();
                mount.is_declared_test = is_declared && evaluation.test.is_some();
                self.test_mounts.insert(input_note(evaluation, name.as_str()), mount);
            }
        }

        let mut files = match (from, &evaluation.test) {
            (Some(_), _) if is_in_inputs => self.snapshot_files(|it| named.contains(Path::new(it))),
            (Some(_), _) => self.snapshot_files(|path| examples.contains(Path::new(path))),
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
        examples.remove_other_splits(&mut files, |file| PathBuf::from(file.path.as_str()));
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
                self.found
                    .unlisted
                    .insert(format!("the files that {} opened (not observed)", stage.name));
            }
            let on_host = reads.into_iter().flat_map(|reads| reads.host.keys());
            self.found.unlisted.extend(on_host.map(|path| host_note(run, path)));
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
                self.found.unlisted.insert(input_note(stage, name));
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
pub(crate) fn location(source: &str, path: &str) -> String {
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
    fn split_is_selected_by_names_below_the_folder_and_keeps_the_named_files() {
        let folder = Path::new("test");
        for (split, names, expected) in [
            ("test", "data.csv series/1.csv test.csv", "series/1.csv test.csv"),
            ("test", "1.jpg test-0.csv train-0.csv", "1.jpg test-0.csv"),
            ("test", "dev.csv train.csv", "dev.csv train.csv"),
            ("test_hard", "dev.csv test.csv", "dev.csv test.csv"),
        ] {
            let examples = ExampleFiles {
                from: folder.to_owned(),
                named: Some(BTreeSet::from([folder.join("series/1.csv")])),
                filter: BTreeMap::from([("split".to_owned(), split.to_owned())]),
            };
            let mut files = BTreeMap::from_iter(names.split(' ').map(|it| (it, folder.join(it))));
            examples.remove_other_splits(&mut files, PathBuf::clone);
            assert_eq!(Vec::from_iter(files.into_keys()).join(" "), expected);
        }
    }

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
