//! Finds a stage's *undeclared files*: those that it writes in its working directory, outside its outputs.
//!
//! A file's *stamp* is its size and modification time, and is compared with its stamp at the start. A
//! recent time cannot identify a new file: archives restore old times, and a short stage ends within one
//! tick of the file clock.

mod companions;
#[cfg(test)]
mod tests;

use std::cell::LazyCell;
use std::collections::{BTreeSet, HashMap};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use runyard_blobs::RelPath;
use runyard_blobs::cache::SnapshotCopy;
use runyard_blobs::files::{ENVIRONMENT_MARKERS, ExcludeFilter, FileStat, RootDir, TOOL_CACHES};
use runyard_pipeline::output_path::{OutputMatcher, path_in_folder};
use runyard_proto::agent::{KeepPlan, OutputSpec, WorkerSpec};
use runyard_proto::unkept_notice::UNDECLARED_FILES;
use runyard_runtime::workspace::Workspace;
use runyard_text::{InvalidText, decode_text, looks_like_credentials, numbered_checkpoint};
use runyard_transport::task::blocking;

use super::sources::{FileSource, FileVersion, SourceKind};
use crate::metrics::is_event_file;
use crate::stage_files;
use crate::state_dir::AgentPaths;
use crate::worker::WorkerHandle;
use crate::worker::file_walk::{ENTRIES_MAX, WalkEntry, walk};
use crate::worker::input_plan::destination_of;
use crate::worker::output_files::{self, OutputEntries};
use crate::worker::snapshot::list_files;
use crate::worker_layout::{START_PATHS_FILE, WORKSPACE_DIR};

/// Gitignore patterns in the working directory, for files that the user does not want.
const SCRATCH_FILE: &str = ".runyardscratch";
const SCRATCH_BYTES_MAX: u64 = 16 << 10;
/// The most entries that the search before the worker's result visits.
const SEARCH_ENTRIES_MAX: usize = 100_000;
/// The most entries that the walk before an upload visits. No device waits for it.
const UPLOAD_ENTRIES_MAX: usize = 10_000_000;
/// The most undeclared files that a worker keeps.
const UPLOAD_FILES_MAX: usize = 100_000;
/// The largest file that is taken for a possible credential.
const CREDENTIAL_BYTES_MAX: u64 = 64 << 10;
/// How a logged model's output appears among a worker's fresh paths.
const LOGGED_MODEL_PREFIX: &str = "logged-model:";
/// Directories of tools, besides hidden ones and `TOOL_CACHES`. W&B's runs are synced or kept.
const TOOL_DIRS: [&str; 2] = ["site-packages", "wandb"];
const TOOL_ENDINGS: [&str; 3] = [".egg-info", ".lock", ".pyc"];
/// Lightning's copy of the parameters, which it writes beside its event files.
const LOGGER_FILE: &str = "hparams.yaml";

/// Records the paths that a prepared worker starts with. After a failure, it keeps no undeclared files. Blocks.
pub(in crate::worker) fn record_start_paths(paths: &AgentPaths, worker: &WorkerHandle) {
    let (folder, spec) = (worker.folder(paths), worker.spec());
    if is_checked(&spec) && starts_with_files(&spec) {
        let _ = FileSearch::new(&folder, &spec).save_start_paths(worker.snapshot_copy().as_deref());
    }
}

/// Returns whether a few small reads show that a worker has no undeclared files.
pub(in crate::worker) fn has_no_undeclared_files(
    paths: &AgentPaths,
    worker: &WorkerHandle,
) -> bool {
    let spec = worker.spec();
    !is_checked(&spec)
        || !FileSearch::new(&worker.folder(paths), &spec).may_find(super::QUICK_SEARCH_ENTRIES_MAX)
}

/// Returns whether an ended worker may have undeclared files.
pub(in crate::worker) async fn may_have_undeclared_files(
    paths: &AgentPaths,
    worker: &Arc<WorkerHandle>,
) -> bool {
    let (folder, spec) = (worker.folder(paths), worker.spec());
    if !is_checked(&spec) {
        return false;
    }
    let worker = worker.clone();
    let search = move || {
        let intact = worker.snapshot_copy().as_deref().map(SnapshotCopy::intact_paths);
        let intact_code = intact.map(|intact| worker.intact_code.get_or_init(|| intact));
        FileSearch { intact_code, ..FileSearch::new(&folder, &spec) }.may_find(SEARCH_ENTRIES_MAX)
    };
    blocking(search).await.unwrap_or(true)
}

/// Lists a worker's undeclared files, the newest first. Beside a model, its numbered checkpoints were
/// only steps towards that, and are left out. Blocks.
pub(super) fn list(folder: &Path, spec: &WorkerSpec, plan: &KeepPlan) -> Option<FileSource> {
    if !is_checked(spec) {
        return None;
    }
    let mut source = FileSearch::new(folder, spec).list_newest(UPLOAD_FILES_MAX)?;
    // A partial output lacks the files that `with-folder` adds.
    for output in spec.outputs.iter().filter(|output| output.takes_folder && plan.has_succeeded) {
        let taken = find_with_folder(folder, spec, output).unwrap_or_default().entries;
        source.files.retain(|(path, _)| taken.binary_search(path).is_err());
    }
    if plan.has_model {
        remove_numbered_checkpoints(&mut source);
    }
    remove_possible_credentials(&mut source, spec);
    Some(source)
}

/// Finds the entries of `output`, and if it has any, the files that its `with-folder` adds. Blocks.
///
/// # Errors
/// Returns a reason for the user if some may be missing.
pub(in crate::worker) fn find_with_folder(
    folder: &Path,
    spec: &WorkerSpec,
    output: &OutputSpec,
) -> Result<OutputEntries, String> {
    let search = FileSearch::new(folder, spec);
    let OutputEntries { base, mut entries } =
        output_files::find(&search.work, output, &spec.inputs)?;
    if output.takes_folder && !entries.is_empty() {
        let filter = ExcludeFilter::new(&output.exclude).map_err(|error| error.to_string())?;
        let found = search.visit_written(UPLOAD_ENTRIES_MAX, |path, _| {
            let inner = path_in_folder(base.as_str(), path.as_str());
            if inner.is_some_and(|inner| !filter.excludes_file(inner)) {
                entries.push(path.clone());
            }
        });
        if found.is_none_or(|found| found.is_truncated) {
            return Err("the working directory has too many files for `with-folder`; save to a \
                        folder without other files, and name that"
                .into());
        }
        entries.sort();
    }
    Ok(OutputEntries { base, entries })
}

fn remove_numbered_checkpoints(source: &mut FileSource) {
    let mut removed = BTreeSet::new();
    source.files.retain(|(path, _)| {
        let checkpoint = numbered_checkpoint(path.as_str());
        removed.extend(checkpoint.map(str::to_owned));
        checkpoint.is_none()
    });
    if !removed.is_empty() {
        let names = list_files(&Vec::from_iter(removed));
        source.notes.push(format!("left out the numbered checkpoints {names}"));
    }
}

/// Leaves out the files that are named like credentials, and for a stage with secrets all small text
/// files. The agent no longer has the values to look for, and the command may have decoded them.
fn remove_possible_credentials(source: &mut FileSource, spec: &WorkerSpec) {
    let is_suspect = |(path, _): &mut (RelPath, FileVersion)| {
        looks_like_credentials(path.as_str())
            || !spec.secrets.is_empty()
                && stage_files::read(&source.root, path.as_str(), CREDENTIAL_BYTES_MAX)
                    .is_ok_and(|bytes| std::str::from_utf8(&bytes).is_ok())
    };
    let removed = Vec::from_iter(source.files.extract_if(.., is_suspect).map(|(path, _)| path));
    if !removed.is_empty() {
        source.notes.push(format!(
            "left out {}: such files may hold credentials, so only an output's `path` keeps them",
            list_files(&removed)
        ));
    }
}

/// Returns whether undeclared files are kept although the command did not finish. Otherwise its
/// partial outputs have what matters.
pub(super) fn keeps_after_crash(spec: &WorkerSpec) -> bool {
    let logs_model = spec.fresh_paths.iter().any(|path| path.starts_with(LOGGED_MODEL_PREFIX));
    spec.outputs.is_empty() && !logs_model
}

/// A shell keeps all of its changes.
fn is_checked(spec: &WorkerSpec) -> bool {
    spec.keeps_undeclared_files && super::can_keep_files(spec) && spec.shell_host.is_none()
}

fn starts_with_files(spec: &WorkerSpec) -> bool {
    !spec.code_root.is_empty() || !spec.overlays.is_empty()
}

/// What a search has found besides the files.
#[derive(Debug)]
struct SearchFindings {
    /// Whether the search ended at its limit.
    is_truncated: bool,
    /// Why `SCRATCH_FILE` could not be used.
    scratch_error: Option<String>,
}

/// A search in one worker's directory. Its methods block.
#[derive(Debug)]
struct FileSearch<'a> {
    folder: &'a Path,
    work: PathBuf,
    spec: &'a WorkerSpec,
    input_paths: Vec<RelPath>,
    /// The paths and patterns of the outputs, the results and the checkpoint.
    kept_paths: Vec<RelPath>,
    /// Paths at and below which the worker has changed nothing.
    intact_code: Option<&'a BTreeSet<String>>,
}

impl<'a> FileSearch<'a> {
    fn new(folder: &'a Path, spec: &'a WorkerSpec) -> Self {
        let outputs = spec.outputs.iter().map(|output| &output.path);
        let checkpoint = spec.checkpoints.iter().map(|rule| &rule.path);
        // In a gang, the fresh paths also have the outputs that come only from the first worker.
        let kept = outputs.chain(&spec.results).chain(checkpoint).chain(&spec.fresh_paths);
        Self {
            folder,
            work: Workspace::open(&folder.join(WORKSPACE_DIR)).work_dir(),
            spec,
            input_paths: spec.inputs.iter().filter_map(|it| destination_of(it).ok()).collect(),
            kept_paths: kept.filter_map(|path| RelPath::parse(path).ok()).collect(),
            intact_code: None,
        }
    }

    /// `copy` has the stamps for the directories that the preparation has left alone.
    fn save_start_paths(&self, copy: Option<&SnapshotCopy>) -> Option<()> {
        let known = match copy {
            // Only an environment's build modifies files. The other steps replace them.
            Some(copy) if self.spec.python.is_some() => copy.intact_paths(),
            Some(copy) => copy.unchanged_dirs(),
            None => BTreeSet::new(),
        };

        // What an earlier attempt wrote counts as written by this one.
        let restored = crate::checkpoints::restored_paths(self.folder, self.spec);
        let mut listing = String::new();
        let mut add = |path: &RelPath, stamp: &str| {
            if !restored.contains(path.as_str()) {
                listing.extend([path.as_str(), "\0", stamp, "\0"]);
            }
        };
        for (path, stat) in copy.map(|copy| copy.entries_of(&known)).unwrap_or_default() {
            add(path, &recorded_stamp(stat));
        }
        let gaps = walk(&RootDir::open(&self.work).ok()?, &RelPath::default(), ENTRIES_MAX, |it| {
            add(&it.path, &it.entry.metadata().map(|file| stamp(&file)).unwrap_or_default());
            !known.contains(it.path.as_str()) && !self.is_ignored(it)
        });

        // With a partial list, code would count as new.
        let path = self.folder.join(START_PATHS_FILE);
        if gaps.is_truncated || fs_err::write(&path, listing).is_err() {
            fs_err::remove_file(path).ok()?;
        }
        Some(())
    }

    fn load_start_paths(&self) -> Option<HashMap<String, String>> {
        if !starts_with_files(self.spec) {
            return Some(HashMap::new());
        }
        let listing = fs_err::read_to_string(self.folder.join(START_PATHS_FILE)).ok()?;
        let mut fields = listing.split_terminator('\0').map(str::to_owned);
        Some(std::iter::from_fn(|| fields.next().zip(fields.next())).collect())
    }

    /// Returns whether one of the first `entries_max` entries is a written file, or there are more.
    fn may_find(&self, entries_max: usize) -> bool {
        let mut has_file = false;
        let found = self.visit_written(entries_max, |_, _| has_file = true);
        has_file || found.is_some_and(|found| found.is_truncated)
    }

    /// Lists the written files, the newest first. A command downloads its data before it saves its
    /// model, so a limit leaves out the data.
    fn list_newest(&self, files_max: usize) -> Option<FileSource> {
        let keep_newest = |files: &mut Vec<(RelPath, FileVersion)>| {
            files.sort_by_key(|(_, version)| std::cmp::Reverse(version.modified_at()));
            files.truncate(files_max);
        };
        let mut source = FileSource::new(SourceKind::Undeclared, UNDECLARED_FILES, &self.work);
        let mut count = 0;
        let found = self.visit_written(UPLOAD_ENTRIES_MAX, |path, file| {
            source.files.push((path.clone(), FileVersion::of(file)));
            count += 1;
            if count % files_max == 0 {
                keep_newest(&mut source.files);
            }
        })?;
        keep_newest(&mut source.files);

        if count > files_max || found.is_truncated {
            let kept = source.files.len();
            source
                .notes
                .push(format!("there were too many files; left out all but the newest {kept}"));
        } else if self.spec.outputs.is_empty() {
            companions::add(self, &self.load_start_paths()?, &mut source, files_max);
        }
        let scratch_note = |error| format!("ignored `{SCRATCH_FILE}`: {error}");
        source.notes.extend(found.scratch_error.map(scratch_note));
        source.is_directory = true;
        Some(source)
    }

    /// Passes each written file to `visit`, and returns the other findings. Returns `None` if it
    /// cannot determine which files are new, or if outputs keep all of them.
    fn visit_written(
        &self,
        entries_max: usize,
        mut visit: impl FnMut(&RelPath, &Metadata),
    ) -> Option<SearchFindings> {
        if self.kept_paths.iter().any(RelPath::is_empty) {
            return None;
        }
        let root = RootDir::open(&self.work).ok()?;
        if starts_with_files(self.spec) && !self.folder.join(START_PATHS_FILE).exists() {
            return None;
        }
        let start_paths = LazyCell::new(|| self.load_start_paths());
        let kept = Vec::from_iter(self.kept_paths.iter().map(|it| OutputMatcher::new(it.as_str())));
        let scratch = self.scratch_filter();

        let gaps = walk(&root, &RelPath::default(), entries_max, |found| {
            let path = found.path.as_str();
            if self.intact_code.is_some_and(|intact| intact.contains(path))
                || kept.iter().any(|matcher| matcher.covers(path))
                || matches!(&scratch, Ok(Some(filter)) if filter.excludes(path, found.is_dir))
                || self.is_ignored(found)
            {
                return false;
            }

            if !found.is_dir
                && let Ok(file) = found.entry.metadata()
                && file.is_file()
                && file.len() > 0
                && let Some(start_paths) = &*start_paths
                && start_paths.get(path) != Some(&stamp(&file))
            {
                visit(&found.path, &file);
            }
            true
        });

        let scratch_error = scratch.err();
        Some(SearchFindings { is_truncated: gaps.is_truncated, scratch_error })
    }

    /// Returns whether an entry is an input, belongs to a tool, or has been read as metrics.
    fn is_ignored(&self, found: &WalkEntry) -> bool {
        let name = found.path.components().last().unwrap_or_default();
        let is_logger_file = !found.is_dir && self.spec.merges_metrics && name == LOGGER_FILE;
        name.starts_with('.') || is_logger_file || self.is_no_result(found)
    }

    /// Returns whether an ignored entry is of no use even beside a model.
    fn is_no_result(&self, found: &WalkEntry) -> bool {
        let name = found.path.components().last().unwrap_or_default();
        if TOOL_ENDINGS.iter().any(|ending| name.ends_with(ending))
            || self.input_paths.contains(&found.path)
        {
            return true;
        }
        if !found.is_dir {
            return self.spec.merges_metrics && is_event_file(name);
        }

        let has = |marker: &str| found.entry.path().join(marker).symlink_metadata().is_ok();
        TOOL_CACHES.contains(&name)
            || TOOL_DIRS.contains(&name)
            || ENVIRONMENT_MARKERS.into_iter().chain(["CACHEDIR.TAG"]).any(has)
    }

    fn scratch_filter(&self) -> Result<Option<ExcludeFilter>, String> {
        if self.work.join(SCRATCH_FILE).symlink_metadata().is_err() {
            return Ok(None);
        }

        let bytes = stage_files::read(&self.work, SCRATCH_FILE, SCRATCH_BYTES_MAX)?;
        let text = decode_text(&bytes).unwrap_or_else(InvalidText::into_lossy);
        let lines: Vec<_> = text.lines().map(str::to_owned).collect();
        ExcludeFilter::new(&lines).map(Some).map_err(|error| error.to_string())
    }
}

/// Returns a text that changes when the file is written.
fn stamp(file: &Metadata) -> String {
    format!("{} {}.{}", file.len(), file.mtime(), file.mtime_nsec())
}

/// Returns the [`stamp`] of a file with the metadata `stat`.
fn recorded_stamp(FileStat { size, modified_ns, .. }: FileStat) -> String {
    const SECOND_NS: i64 = 1_000_000_000;
    format!("{size} {}.{}", modified_ns.div_euclid(SECOND_NS), modified_ns.rem_euclid(SECOND_NS))
}
