//! Detects the complete checkpoints of a stored run of pipeline file version 1, each of which is one
//! entry of the checkpoint directory.
//!
//! A checkpoint is complete once it has been renamed into place or contains a `.done` file. Renames
//! are reported by inotify. Renames that happened without a watch are inferred from timestamps: a
//! rename updates the inode's ctime but no modification time.
//!
//! A *step* is a checkpoint's file or directory name.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use runyard_blobs::RelPath;
use runyard_blobs::files::{FileError, RootDir};
use runyard_proto::agent::SavedCheckpoint;
use runyard_support::error_chain;
use serde::{Deserialize, Serialize};

use crate::state_dir::replace_file;

/// The marker file that declares a checkpoint directory complete.
const DONE_MARKER: &str = ".done";
/// The file in the worker's directory that persists the `CheckpointIndex` for the next agent
/// process.
const INDEX_FILE: &str = "checkpoints";
/// Maximum number of entries inspected when checking whether a directory was written to after its
/// rename.
const ENTRIES_MAX: usize = 10_000;
/// How long an entry may stay unmarked before the user is warned, if nothing has been saved yet.
const FIRST_UNMARKED_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an entry may stay unmarked in a stage that has already saved a checkpoint.
const LATER_UNMARKED_TIMEOUT: Duration = Duration::from_secs(300);

/// The state of a worker's checkpoint directory.
#[derive(Debug)]
pub(crate) struct CheckpointDir {
    /// The stage's working directory. The stage may replace anything under it with a symlink to
    /// anywhere.
    work_dir: PathBuf,
    /// The checkpoint directory, relative to `work_dir`.
    path: RelPath,
    /// The watch for renames. Without it, renames are inferred from timestamps.
    rename_watch: Option<Inotify>,
    /// Checkpoints that were renamed into place and are not saved yet.
    renamed: BTreeSet<String>,
    /// Whether rename events may have been missed.
    may_have_missed_renames: bool,
    /// Entries that the last scan considered partly written.
    unfinished: BTreeSet<String>,
    /// The first entry since the last save that looks like a checkpoint but is not marked as
    /// complete, and since when there has been such an entry.
    unmarked: Option<(String, Instant)>,
    /// The reason for the latest rejection of a checkpoint.
    last_refusal: Option<String>,
    index: CheckpointIndex,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct CheckpointIndex {
    /// Checkpoints that need not be saved, each with its identity at the time.
    #[serde(rename = "known")]
    handled: BTreeMap<String, CheckpointIdentity>,
    /// The most recently saved checkpoints, oldest first.
    saved: Vec<UploadedCheckpoint>,
}

/// Distinguishes a checkpoint from another with the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct CheckpointIdentity {
    inode: u64,
    /// The inode's birth time in ns, if the file system records it. Needed because inode numbers
    /// are reused.
    #[serde(rename = "born")]
    born_ns: Option<u64>,
    /// The modification time of its `.done` file, in ns.
    done: Option<i64>,
    /// Whether it was completed by a rename. A `.done` file added later does not make it a new
    /// checkpoint.
    #[serde(rename = "moved")]
    renamed: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct UploadedCheckpoint {
    step: String,
    /// The digest of its tree in the blob store.
    root: String,
    bytes: u64,
    saved_ms: u64,
}

/// A checkpoint that is complete but not yet saved.
#[derive(Debug, Clone)]
pub(super) struct CompletedCheckpoint {
    /// The checkpoint's file or directory name.
    pub(super) step: String,
    /// The completion time, in UTC ms.
    pub(super) saved_ms: u64,
    identity: CheckpointIdentity,
}

impl CheckpointDir {
    /// Starts tracking before the stage starts. Existing entries are treated as already saved.
    pub(crate) fn begin(work_dir: &Path, path: RelPath) -> io::Result<Self> {
        let mut checkpoints = Self::new(work_dir, path, CheckpointIndex::default());
        let root = checkpoints.open().map_err(|error| io::Error::other(error_chain(&error)))?;
        let folder = root.proc_fd_path();
        checkpoints.read_renames(&folder);

        for (step, meta) in entries(&folder)? {
            let identity = CheckpointIdentity::read(&folder, &step, &meta);
            checkpoints.index.handled.insert(step, identity);
        }
        checkpoints.may_have_missed_renames = false;
        Ok(checkpoints)
    }

    /// Resumes tracking for a stage that an earlier agent process started.
    pub(super) fn adopt(work_dir: &Path, path: RelPath, worker_dir: &Path) -> Self {
        let index = std::fs::read(worker_dir.join(INDEX_FILE)).ok();
        let index = index.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self::new(work_dir, path, index.unwrap_or_default())
    }

    fn new(work_dir: &Path, path: RelPath, index: CheckpointIndex) -> Self {
        Self {
            work_dir: work_dir.to_owned(),
            path,
            rename_watch: None,
            renamed: BTreeSet::new(),
            may_have_missed_renames: true,
            unfinished: BTreeSet::new(),
            unmarked: None,
            last_refusal: None,
            index,
        }
    }

    /// Opens the current checkpoint directory without following symlinks.
    pub(super) fn open(&self) -> Result<RootDir, FileError> {
        RootDir::open(&self.work_dir)?.open_subdir(&self.path)
    }

    /// Returns the complete, unsaved checkpoints in order of completion.
    pub(super) fn scan_completed(&mut self) -> io::Result<Vec<CompletedCheckpoint>> {
        self.unfinished.clear();
        let root = match self.open() {
            Ok(root) => root,
            Err(FileError::Missing(..)) => {
                // The directory may be recreated later, so forget its contents.
                self.rename_watch = None;
                self.renamed.clear();
                self.index.handled.clear();
                return Ok(Vec::new());
            }
            Err(error) => return Err(io::Error::other(error_chain(&error))),
        };
        let folder = root.proc_fd_path();
        self.read_renames(&folder);

        let entries = entries(&folder)?;
        let mut completed = Vec::new();
        for (step, meta) in &entries {
            let identity = CheckpointIdentity::read(&folder, step, meta);
            let renamed = self.renamed.contains(step);
            let earlier = self.index.handled.get(step);
            if earlier.is_some_and(|earlier| earlier.is_same_as(&identity)) {
                self.renamed.remove(step);
                continue;
            }

            let is_renamed =
                renamed || (self.may_have_missed_renames && was_renamed(&folder.join(step), meta));
            let saved_ms = match identity.done {
                Some(done) if !is_renamed => done / 1_000_000,
                _ if is_renamed => meta.ctime() * 1_000 + meta.ctime_nsec() / 1_000_000,
                _ => {
                    self.unfinished.insert(step.clone());
                    continue;
                }
            };
            let saved_ms = u64::try_from(saved_ms).unwrap_or(0);
            let identity = CheckpointIdentity { renamed: is_renamed, ..identity };
            completed.push(CompletedCheckpoint { step: step.clone(), saved_ms, identity });
        }

        self.renamed.retain(|step| entries.contains_key(step));
        self.index.handled.retain(|step, _| entries.contains_key(step));
        self.may_have_missed_renames = self.rename_watch.is_none();

        let saved_s = self.index.saved.last().map_or(0, |last| last.saved_ms / 1_000);
        let is_unmarked = |step: &&String| {
            let is_new = |meta: &Metadata| u64::try_from(meta.mtime()).is_ok_and(|s| s > saved_s);
            super::folder::may_be_checkpoint(step) && entries.get(*step).is_some_and(is_new)
        };
        let step = self.unfinished.iter().find(is_unmarked);
        self.unmarked =
            step.map(|step| self.unmarked.take().unwrap_or((step.clone(), Instant::now())));

        completed.sort_by_key(|checkpoint| checkpoint.saved_ms);
        // The clock may step backwards. Keep the times increasing so that later checkpoints still
        // count as newer.
        let mut last = self.index.saved.last().map_or(0, |last| last.saved_ms);
        for checkpoint in &mut completed {
            last = checkpoint.saved_ms.max(last + 1);
            checkpoint.saved_ms = last;
        }
        Ok(completed)
    }

    /// Returns whether the checkpoint is unchanged since the scan. If not, data read from it may
    /// mix two checkpoints.
    pub(super) fn is_unchanged(&self, checkpoint: &CompletedCheckpoint) -> bool {
        let Ok(root) = self.open() else { return false };
        let folder = root.proc_fd_path();
        let meta = folder.join(&checkpoint.step).symlink_metadata();
        meta.is_ok_and(|meta| {
            checkpoint.identity.is_same_as(&CheckpointIdentity::read(
                &folder,
                &checkpoint.step,
                &meta,
            ))
        })
    }

    /// Records a saved checkpoint, retaining the newest `keep` for reports.
    pub(super) fn record_saved_checkpoint(
        &mut self,
        checkpoint: &CompletedCheckpoint,
        saved: SavedCheckpoint,
        keep: usize,
    ) {
        self.skip_checkpoint(checkpoint);
        self.unmarked = None;
        let SavedCheckpoint { step, root, bytes, saved_ms } = saved;
        self.index.saved.push(UploadedCheckpoint { step, root, bytes, saved_ms });
        let excess = self.index.saved.len().saturating_sub(keep);
        self.index.saved.drain(..excess);
    }

    /// Marks a checkpoint as handled, so that it is not saved.
    pub(super) fn skip_checkpoint(&mut self, checkpoint: &CompletedCheckpoint) {
        self.renamed.remove(&checkpoint.step);
        self.index.handled.insert(checkpoint.step.clone(), checkpoint.identity);
    }

    /// Records that a checkpoint cannot be saved in its current form.
    pub(super) fn record_refusal(&mut self, checkpoint: &CompletedCheckpoint, reason: &str) {
        self.skip_checkpoint(checkpoint);
        self.last_refusal =
            Some(format!("checkpoint `{}` was not saved: {reason}", checkpoint.step));
    }

    /// Records why the directory cannot be scanned. Returns whether the reason has changed.
    pub(super) fn record_scan_error(&mut self, error: &io::Error) -> bool {
        let reason = Some(format!("checkpoints in `{}` were not saved: {error}", self.path));
        let is_new = self.last_refusal != reason;
        self.last_refusal = reason;
        is_new
    }

    /// Returns a warning for the stage's author if checkpoints are not being saved as they would
    /// expect.
    pub(super) fn final_warning(&self) -> Option<String> {
        let only_unfinished = self.index.saved.is_empty().then(|| self.unfinished.last()).flatten();
        let unfinished = only_unfinished
            .map(|step| format!("no checkpoint was saved: {}", explain_unmarked(step)));
        self.last_refusal.clone().or(unfinished)
    }

    /// Returns the warning to show while the stage runs, if checkpoints are not being saved.
    pub(super) fn current_warning(&self) -> Option<String> {
        let limit = if self.index.saved.is_empty() {
            FIRST_UNMARKED_TIMEOUT
        } else {
            LATER_UNMARKED_TIMEOUT
        };
        let overdue = self.unmarked.as_ref().filter(|(_, since)| since.elapsed() >= limit);
        let overdue = overdue.map(|(step, _)| {
            format!("checkpoints are not being saved: {}", explain_unmarked(step))
        });
        self.last_refusal.clone().or(overdue)
    }

    /// Returns the most recently saved checkpoints, oldest first.
    pub(super) fn saved_checkpoints(&self) -> Vec<SavedCheckpoint> {
        let to_message = |saved: &UploadedCheckpoint| {
            let UploadedCheckpoint { step, root, bytes, saved_ms } = saved.clone();
            SavedCheckpoint { step, root, bytes, saved_ms }
        };
        self.index.saved.iter().map(to_message).collect()
    }

    /// Persists the index for the next agent process. If this fails, that process only rereads and
    /// saves some checkpoints again.
    pub(super) fn persist_index(&self, worker_dir: &Path) {
        let written = serde_json::to_vec(&self.index)
            .map_err(io::Error::from)
            .and_then(|bytes| replace_file(&worker_dir.join(INDEX_FILE), &bytes));
        if let Err(error) = written {
            tracing::warn!(folder = %worker_dir.display(), %error, "failed to save checkpoint index");
        }
    }

    /// Collects the renames into the directory since the last scan.
    fn read_renames(&mut self, folder: &Path) {
        if self.rename_watch.is_none() {
            self.may_have_missed_renames = true;
            self.rename_watch = watch_renames(folder).ok();
        }

        let Some(inotify) = &self.rename_watch else { return };
        loop {
            match inotify.read_events() {
                Ok(events) => {
                    for event in events {
                        if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
                            self.may_have_missed_renames = true;
                        } else if event.mask.contains(AddWatchFlags::IN_IGNORED) {
                            // The directory itself was removed, and may have been recreated.
                            self.may_have_missed_renames = true;
                            self.rename_watch = watch_renames(folder).ok();
                            return;
                        } else if let Some(name) =
                            event.name.and_then(|name| name.into_string().ok())
                        {
                            self.renamed.insert(name);
                        }
                    }
                }
                Err(Errno::EINTR) => {}
                Err(_) => return,
            }
        }
    }
}

impl CheckpointIdentity {
    /// Reads the current identity of checkpoint `step` in `folder`.
    fn read(folder: &Path, step: &str, meta: &Metadata) -> Self {
        let done = || folder.join(step).join(DONE_MARKER).symlink_metadata().ok();
        let done = meta.is_dir().then(done).flatten();
        let done = done.map(|done| done.mtime() * 1_000_000_000 + done.mtime_nsec());
        let born_ns = meta.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let born_ns = born_ns.and_then(|born_ns| u64::try_from(born_ns.as_nanos()).ok());
        Self { inode: meta.ino(), born_ns, done, renamed: false }
    }

    /// Returns whether `current` identifies the same checkpoint.
    fn is_same_as(&self, current: &CheckpointIdentity) -> bool {
        let is_same = (self.inode, self.born_ns) == (current.inode, current.born_ns);
        is_same && (self.done == current.done || (self.renamed && self.done.is_none()))
    }
}

/// Explains why the entry `step` is not a checkpoint, with the remedy.
fn explain_unmarked(step: &str) -> String {
    format!(
        "`{step}` was not renamed into place and contains no `{DONE_MARKER}` file; with `version: 3` in the \
         pipeline file, neither is needed"
    )
}

/// Lists the checkpoint candidates by name. Skips dot-prefixed names, which mark unfinished
/// checkpoints, and symlinks, which only point to other checkpoints.
fn entries(folder: &Path) -> io::Result<BTreeMap<String, Metadata>> {
    let mut candidates = BTreeMap::new();
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        // The entry may have been removed since it was listed.
        let Ok(meta) = entry.metadata() else { continue };
        if !name.starts_with('.') && (meta.is_dir() || meta.is_file()) {
            candidates.insert(name, meta);
        }
    }
    Ok(candidates)
}

/// Watches for renames into `folder`.
pub(super) fn watch_renames(folder: &Path) -> nix::Result<Inotify> {
    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
    let flags =
        AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_ONLYDIR | AddWatchFlags::IN_DONT_FOLLOW;
    inotify.add_watch(folder, flags)?;
    Ok(inotify)
}

/// Infers from timestamps whether `path` was renamed after all its contents were written. Returns
/// `false` when in doubt.
fn was_renamed(path: &Path, meta: &Metadata) -> bool {
    let ctime = |meta: &Metadata| (meta.ctime(), meta.ctime_nsec());
    if ctime(meta) <= (meta.mtime(), meta.mtime_nsec()) {
        return false;
    }
    if !meta.is_dir() {
        return true;
    }

    let mut pending = vec![path.to_owned()];
    let mut budget = ENTRIES_MAX;
    while let Some(folder) = pending.pop() {
        let Ok(entries) = std::fs::read_dir(&folder) else { return false };
        for entry in entries {
            let Ok(entry) = entry else { return false };
            let Ok(inner) = entry.metadata() else { return false };
            budget = budget.saturating_sub(1);
            if budget == 0 || ctime(&inner) > ctime(meta) {
                return false;
            }
            if inner.is_dir() {
                pending.push(entry.path());
            }
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use fs_err as fs;

    use super::*;

    struct CheckpointFixture {
        dir: tempfile::TempDir,
        folder: PathBuf,
        own: PathBuf,
    }

    fn path() -> RelPath {
        RelPath::parse("work/ckpt").expect("a path")
    }

    fn place() -> CheckpointFixture {
        let dir = tempfile::tempdir().expect("a folder");
        let (folder, own) = (dir.path().join("work/ckpt"), dir.path().join("own"));
        fs::create_dir_all(&folder).expect("made");
        fs::create_dir(&own).expect("made");
        CheckpointFixture { dir, folder, own }
    }

    impl CheckpointFixture {
        fn begin(&self) -> CheckpointDir {
            CheckpointDir::begin(self.dir.path(), path()).expect("begun")
        }
        fn write(&self, path: &str, text: &str) {
            let path = self.folder.join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs::write(path, text).expect("written");
        }
        fn rename(&self, from: &str, to: &str) {
            fs::rename(self.folder.join(from), self.folder.join(to)).expect("renamed");
        }
    }

    /// Returns the names of the complete checkpoints and marks them as saved.
    fn take(checkpoints: &mut CheckpointDir) -> Vec<String> {
        let ripe = checkpoints.scan_completed().expect("a look");
        for checkpoint in &ripe {
            let saved = SavedCheckpoint { step: checkpoint.step.clone(), ..Default::default() };
            checkpoints.record_saved_checkpoint(checkpoint, saved, 2);
        }
        ripe.into_iter().map(|checkpoint| checkpoint.step).collect()
    }

    #[test]
    fn checkpoint_is_complete_once_renamed_or_marked_complete() {
        let place = place();
        place.write("old/state", "0");
        let mut checkpoints = place.begin();
        assert_eq!(take(&mut checkpoints), [""; 0], "what lay there before is known");
        // Partly written, under a hidden and a regular name.
        place.write(".tmp/state", "1");
        place.write("step-1/state", "1");
        assert_eq!(take(&mut checkpoints), [""; 0]);
        let warning = checkpoints.final_warning().expect("nothing was saved");
        assert!(warning.contains("`step-1` was not renamed"), "{warning}");
        place.rename(".tmp", "step-2");
        assert_eq!(take(&mut checkpoints), ["step-2"]);
        assert_eq!(take(&mut checkpoints), [""; 0], "once");
        place.write("step-1/.done", "");
        // Adding `.done` to a renamed checkpoint does not make it a new one.
        place.write("step-2/.done", "");
        assert_eq!(take(&mut checkpoints), ["step-1"]);
        // A single file that is replaced repeatedly.
        for _ in 0..3 {
            place.write(".last", "x");
            place.rename(".last", "last.pt");
            assert_eq!(take(&mut checkpoints), ["last.pt"]);
        }
        std::os::unix::fs::symlink("step-2", place.folder.join(".link")).expect("linked");
        place.rename(".link", "latest");
        assert_eq!(take(&mut checkpoints), [""; 0], "a link is none");
        assert_eq!(checkpoints.saved_checkpoints().len(), 2);
    }

    #[test]
    fn checkpoint_replaced_during_read_is_detected_as_changed() {
        let place = place();
        let mut checkpoints = place.begin();
        place.write(".a", "1");
        place.rename(".a", "last");
        let ripe = checkpoints.scan_completed().expect("a look").remove(0);
        assert!(checkpoints.is_unchanged(&ripe));
        place.write(".b", "2");
        place.rename(".b", "last");
        assert!(!checkpoints.is_unchanged(&ripe));
        assert_eq!(take(&mut checkpoints), ["last"]);
    }

    #[test]
    fn restarted_agent_finds_completed_checkpoints_and_skips_partial_ones() {
        let place = place();
        let mut checkpoints = place.begin();
        place.write(".a/state", "1");
        place.rename(".a", "step-1");
        assert_eq!(take(&mut checkpoints), ["step-1"]);
        checkpoints.persist_index(&place.own);
        drop(checkpoints);
        // Timestamps have limited granularity; a rename within one tick of the last write may be
        // missed.
        let grain = || std::thread::sleep(std::time::Duration::from_millis(20));
        place.write(".b/state", "2");
        grain();
        place.rename(".b", "step-2");
        place.write("step-3/state", "half");
        place.write(".c/state", "4");
        grain();
        place.rename(".c", "step-4");
        grain();
        place.write("step-4/more", "it goes on");
        let mut checkpoints = CheckpointDir::adopt(place.dir.path(), path(), &place.own);
        assert_eq!(take(&mut checkpoints), ["step-2"]);
        assert_eq!(checkpoints.saved_checkpoints().len(), 2);
        // The directory itself may be recreated.
        fs::remove_dir_all(&place.folder).expect("removed");
        assert_eq!(take(&mut checkpoints), [""; 0]);
        fs::create_dir(&place.folder).expect("made");
        assert_eq!(take(&mut checkpoints), [""; 0]);
        place.write(".d/state", "5");
        place.rename(".d", "step-5");
        assert_eq!(take(&mut checkpoints), ["step-5"]);
    }

    #[test]
    fn a13_symlink_in_checkpoint_directory_path_is_not_followed() {
        let place = place();
        let mut checkpoints = place.begin();
        // Mimic the agent's own files, which are also renamed into place.
        fs::create_dir(place.own.join("ckpt")).expect("made");
        fs::write(place.own.join("ckpt/.key"), "secret").expect("written");
        fs::rename(place.own.join("ckpt/.key"), place.own.join("ckpt/key")).expect("renamed");
        let work_dir = place.dir.path().join("work");
        fs::rename(&work_dir, place.dir.path().join("moved")).expect("renamed");
        std::os::unix::fs::symlink(&place.own, &work_dir).expect("linked");
        let error = checkpoints.scan_completed().expect_err("it leads through a link");
        assert!(checkpoints.open().is_err());
        assert!(checkpoints.record_scan_error(&error));
        assert!(!checkpoints.record_scan_error(&error), "once is enough");
        let warning = checkpoints.final_warning().expect("its author should know");
        assert!(warning.contains("`work/ckpt`") && warning.contains("link"), "{warning}");
    }
}
