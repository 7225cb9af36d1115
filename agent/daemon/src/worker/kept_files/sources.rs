//! Lists the files from which a worker's kept files are chosen. Unlike the scan of an output, it
//! accepts whatever a crashed stage may have left.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use runyard_blobs::RelPath;
use runyard_blobs::files::{ENVIRONMENT_MARKERS, ExcludeFilter, RootDir, TOOL_CACHES};
use runyard_proto::agent::{OutputSpec, WorkerSpec};
use runyard_runtime::workspace::Workspace;
use runyard_support::error_chain;
use serde::{Deserialize, Serialize};

use crate::worker::file_walk::{ENTRIES_MAX, WalkEntry, path_below, walk};
use crate::worker::input_plan::destination_of;
use crate::worker::snapshot::list_files;
use crate::worker::{output_files, result_files};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceKind {
    Partial,
    /// Files outside all outputs. They are listed in the order in which they are wanted.
    Undeclared,
    Changes,
    Wandb,
    Tensorboard,
}

impl SourceKind {
    /// Returns the name in the protocol.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            // The leader gives the undeclared files of a successful attempt their own kind.
            Self::Partial | Self::Undeclared => "partial",
            Self::Changes => "changes",
            Self::Wandb => "wandb",
            Self::Tensorboard => "tensorboard",
        }
    }
}

/// The metadata that shows whether a file was changed. It lacks the ctime, because the start of a
/// worker changes the owner of its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileVersion(u64, u64, i64, i64, u32);

impl FileVersion {
    /// Stands for a file that an earlier shell changed. No file has this version.
    pub(super) const EARLIER_CHANGE: Self = Self(0, 0, 0, 0, 0);

    pub(super) fn modified_at(self) -> (i64, i64) {
        (self.2, self.3)
    }

    pub(super) fn of(file: &Metadata) -> Self {
        Self(file.ino(), file.len(), file.mtime(), file.mtime_nsec(), file.mode())
    }
}

/// The candidates for one kept tree.
#[derive(Debug)]
pub(super) struct FileSource {
    pub(super) kind: SourceKind,
    pub(super) name: String,
    /// The directory that paths are relative to, and that links must not leave.
    pub(super) root: PathBuf,
    /// The directory that is the root of the tree.
    pub(super) base: RelPath,
    /// All entries other than directories.
    pub(super) files: Vec<(RelPath, FileVersion)>,
    /// Entries that cannot be read or stored.
    pub(super) unreadable: Vec<String>,
    /// Whether `files` lacks entries because there were too many.
    pub(super) is_truncated: bool,
    /// Whether `base` is the very path of an output.
    pub(super) is_directory: bool,
    /// Whether files of an earlier shell were deleted, so that even an empty tree must replace its tree.
    pub(super) drops_earlier_changes: bool,
    /// Other facts for the user.
    pub(super) notes: Vec<String>,
}

impl FileSource {
    pub(super) fn new(kind: SourceKind, name: &str, root: &Path) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            root: root.to_owned(),
            base: RelPath::default(),
            files: Vec::new(),
            unreadable: Vec::new(),
            is_truncated: false,
            is_directory: false,
            drops_earlier_changes: false,
            notes: Vec::new(),
        }
    }

    /// Lists a logger's `entries`, relative to the deepest directory that has all of them. Blocks.
    pub(super) fn of_logger(kind: SourceKind, root: &Path, entries: &[RelPath]) -> Option<Self> {
        let mut base = entries.first()?.parent_and_name()?.0;
        while !entries.iter().all(|entry| path_below(&base, entry).is_some()) {
            base = base.parent_and_name()?.0;
        }

        let mut source = Self { base, ..Self::new(kind, kind.as_str(), root) };
        source.add(entries, |_| false);
        Some(source)
    }

    /// Adds `entries` and all that is below them, except for what `is_skipped`.
    pub(super) fn add(
        &mut self,
        entries: &[RelPath],
        mut is_skipped: impl FnMut(&WalkEntry) -> bool,
    ) {
        let root = match RootDir::open(&self.root) {
            Ok(root) => root,
            Err(error) => return self.notes.push(error_chain(&error)),
        };

        for path in entries {
            if let Some(file) = metadata(&root, path).filter(|entry| !entry.is_dir()) {
                self.files.push((path.clone(), FileVersion::of(&file)));
                continue;
            }

            let entries_left = ENTRIES_MAX.saturating_sub(self.files.len());
            let gaps = walk(&root, path, entries_left, |found| {
                let is_wanted = !is_skipped(found);
                if is_wanted
                    && !found.is_dir
                    && let Ok(file) = found.entry.metadata()
                {
                    self.files.push((found.path.clone(), FileVersion::of(&file)));
                }
                is_wanted
            });
            self.unreadable.extend(gaps.skipped);
            self.is_truncated |= gaps.is_truncated;
        }
    }
}

/// Returns the metadata of `path`, without following any symlink.
fn metadata(root: &RootDir, path: &RelPath) -> Option<Metadata> {
    let (parent, name) = path.parent_and_name()?;
    let parent = root.open_subdir(&parent).ok()?;
    parent.proc_fd_path().join(name).symlink_metadata().ok()
}

/// Lists a shell's working directory, or else what is at the paths of outputs and results. Blocks.
pub(super) fn list(spec: &WorkerSpec, workspace: &Workspace) -> Vec<FileSource> {
    let work = workspace.work_dir();
    // The shim turns the link to a mount into a mount point.
    let mounts = spec.inputs.iter().filter(|input| !input.mount.is_empty());
    let mounts: Vec<RelPath> = mounts.filter_map(|input| destination_of(input).ok()).collect();
    if spec.shell_host.is_some() {
        return vec![list_working_directory(&work, &mounts)];
    }

    let outputs = spec.outputs.iter().filter(|_| spec.collect_outputs);
    let outputs = outputs.map(|output| list_output(&work, spec, output, &mounts));
    outputs.chain(spec.collect_results.then(|| list_results(spec, workspace))).collect()
}

fn list_working_directory(work: &Path, mounts: &[RelPath]) -> FileSource {
    let mut source = FileSource::new(SourceKind::Changes, "changes", work);
    let mut environments = Vec::new();
    source.add(&[RelPath::default()], |found| {
        if !found.is_dir || mounts.contains(&found.path) {
            return mounts.contains(&found.path);
        }
        if found.path.components().last().is_some_and(|name| TOOL_CACHES.contains(&name)) {
            return true;
        }

        let has = |marker: &&str| found.entry.path().join(marker).symlink_metadata().is_ok();
        let is_environment = ENVIRONMENT_MARKERS.iter().any(has);
        environments.extend(is_environment.then(|| found.path.clone()));
        is_environment
    });

    if !environments.is_empty() {
        source.notes.push(format!("left out the environment {}", list_files(&environments)));
    }
    source
}

fn list_output(
    work: &Path,
    spec: &WorkerSpec,
    output: &OutputSpec,
    mounts: &[RelPath],
) -> FileSource {
    let mut source = FileSource::new(SourceKind::Partial, &output.name, work);
    let filter = ExcludeFilter::new(&output.exclude).map_err(|error| error.to_string());
    match filter.and_then(|filter| Ok((filter, output_files::find(work, output, &spec.inputs)?))) {
        Ok((filter, found)) => {
            source.add(&found.entries, |entry| {
                let name = path_below(&found.base, &entry.path).unwrap_or_default();
                mounts.contains(&entry.path) || filter.excludes(name, entry.is_dir)
            });
            source.is_directory = found.entries.first() == Some(&found.base);
            source.base = found.base;
        }
        Err(reason) => source.notes.push(reason),
    }
    source
}

fn list_results(spec: &WorkerSpec, workspace: &Workspace) -> FileSource {
    let (root, entries) = if spec.results.is_empty() {
        (workspace.results_dir(), Ok(vec![RelPath::default()]))
    } else {
        (workspace.work_dir(), result_files::matching(&workspace.work_dir(), &spec.results))
    };

    let mut source = FileSource::new(SourceKind::Partial, "results", &root);
    match entries {
        Ok(entries) => source.add(&entries, |_| false),
        Err(reason) => source.notes.push(reason),
    }
    source
}
