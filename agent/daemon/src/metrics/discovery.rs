//! Finds the *event files* in a workspace, without following symlinks: TensorBoard's, and the
//! `.wandb` files of W&B runs.

use nix::dir::{Dir, Type};
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, SFlag, fstat, fstatat};
use runyard_blobs::RelPath;
use runyard_blobs::files::RootDir;

/// The working directory, `$RUNYARD_CHECKPOINT_DIR`, `$RUNYARD_RESULTS`, and W&B's directory if the
/// script points it to `$TMPDIR` or `$HOME`.
const ROOTS: [&str; 5] = ["work", "run/checkpoint", "run/results", "tmp/wandb", "home/wandb"];
/// Directories of tools, which can be large and hold no logs of the stage.
const SKIPPED: [&str; 6] =
    [".git", ".cache", ".venv", "__pycache__", "node_modules", "site-packages"];
/// File times can lag the clock by one kernel tick.
const FILE_CLOCK_LAG_MS: u64 = 20;

/// An event file in a workspace.
#[derive(Debug)]
pub(super) struct FoundEventFile {
    pub(super) path: RelPath,
    pub(super) inode: u64,
    /// Whether a directory above the file's own has an event file too.
    pub(super) is_nested: bool,
}

/// The limits of a search.
#[derive(Debug, Clone, Copy)]
pub(super) struct SearchLimits<'a> {
    /// The stage's `$WANDB_DIR`, which is searched too if it is in the workspace.
    pub(super) wandb_dir: Option<&'a str>,
    /// Files last modified before this time, in Unix milliseconds, are ignored.
    pub(super) since_ms: u64,
    pub(super) entries_max: usize,
    pub(super) files_max: usize,
}

/// Returns the event files in `workspace`, by path, and whether the search ended within its limits.
/// Only names are listed; other files are not examined.
pub(super) fn find_event_files(
    workspace: &RootDir,
    limits: SearchLimits<'_>,
) -> (Vec<FoundEventFile>, bool) {
    let mut files = Vec::new();
    let is_complete = search(workspace, limits, &mut files);
    files.sort_by(|a, b| a.path.cmp(&b.path));
    files.dedup_by(|a, b| a.path == b.path);
    (files, is_complete)
}

fn search(workspace: &RootDir, limits: SearchLimits<'_>, files: &mut Vec<FoundEventFile>) -> bool {
    let roots = ROOTS.iter().filter_map(|root| RelPath::parse(root).ok());
    let roots = limits.wandb_dir.and_then(wandb_root).into_iter().chain(roots);
    // Each directory comes with whether a directory above it has an event file.
    let mut queue: Vec<_> = roots.map(|root| (root, false)).collect();
    let mut entries = 0;
    let mut device = None;

    while let Some((path, is_nested)) = queue.pop() {
        // The stage may have removed the directory, or replaced it with a link.
        let Ok(fd) = workspace.open_dir(&path) else { continue };
        // Another file system may be remote, and of any size.
        if !fstat(&fd).is_ok_and(|stat| *device.get_or_insert(stat.st_dev) == stat.st_dev) {
            continue;
        }
        let Ok(mut listing) = Dir::from_fd(fd) else { continue };

        let mut candidates = Vec::new();
        for entry in listing.iter().map_while(Result::ok) {
            let Ok(name) = entry.file_name().to_str() else { continue };
            if name == "." || name == ".." {
                continue;
            }
            entries += 1;
            if entries > limits.entries_max {
                return false;
            }
            let may_be_directory = matches!(entry.file_type(), Some(Type::Directory) | None);
            if is_event_file(name) || may_be_directory && !SKIPPED.contains(&name) {
                candidates.push(name.to_owned());
            }
        }

        let files_before = files.len();
        let mut subdirectories = Vec::new();
        for name in candidates {
            let Ok(path) = path.join(&name) else { continue };
            // Opening it shows whether it is a directory.
            if !is_event_file(&name) {
                subdirectories.push(path);
                continue;
            }
            let stat = fstatat(&listing, name.as_str(), AtFlags::AT_SYMLINK_NOFOLLOW);
            let Some(stat) = stat.ok().filter(|stat| is_recent_file(stat, limits.since_ms)) else {
                continue;
            };
            if files.len() == limits.files_max {
                return false;
            }
            files.push(FoundEventFile { path, inode: stat.st_ino, is_nested });
        }

        let is_tensorboard = |file: &FoundEventFile| !is_wandb_file(file.path.as_str());
        let is_nested = is_nested || files[files_before..].iter().any(is_tensorboard);
        queue.extend(subdirectories.into_iter().map(|path| (path, is_nested)));
    }
    true
}

/// Returns the directory in the workspace to which W&B writes its runs, given `$WANDB_DIR`.
fn wandb_root(wandb_dir: &str) -> Option<RelPath> {
    let base = match wandb_dir.strip_prefix('/') {
        // An isolated stage's `/tmp` is the workspace's.
        Some(path) => path.starts_with("tmp/").then_some("")?,
        None => "work",
    };
    let parts = [base].into_iter().chain(wandb_dir.split('/')).chain(["wandb"]);
    let parts: Vec<_> = parts.filter(|part| !matches!(*part, "" | ".")).collect();
    RelPath::parse(&parts.join("/")).ok()
}

/// Returns whether a path or a name is that of a W&B run's file.
pub(super) fn is_wandb_file(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.starts_with("run-") && name.ends_with(".wandb")
}

/// Returns whether a file with this name is read as metrics.
pub(crate) fn is_event_file(name: &str) -> bool {
    is_wandb_file(name) || is_tensorboard_file(name)
}

fn is_tensorboard_file(name: &str) -> bool {
    const OTHER_ENDINGS: [&str; 4] = [".profile-empty", ".sagemaker-uploaded", ".gz", ".zip"];
    (name.contains(".tfevents.") || name.ends_with(".tfevents"))
        && !OTHER_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

fn is_recent_file(stat: &FileStat, since_ms: u64) -> bool {
    // Some file systems store whole seconds.
    let lag_ms = FILE_CLOCK_LAG_MS + if stat.st_mtime_nsec == 0 { 1_000 } else { 0 };
    stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFREG.bits()
        && unix_ms(stat.st_mtime, stat.st_mtime_nsec).saturating_add(lag_ms) >= since_ms
}

/// Converts a file time to Unix milliseconds.
pub(super) fn unix_ms(seconds: i64, nanos: i64) -> u64 {
    u64::try_from(seconds.saturating_mul(1_000).saturating_add(nanos / 1_000_000)).unwrap_or(0)
}
