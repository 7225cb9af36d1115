//! Detects what has been modified in a workspace since its creation, so that the untouched parts can
//! be reused for another stage.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{Workspace, remove_all};

/// Two changes within this interval may get the same timestamp, because the kernel's file clock may
/// tick only 100 times a second.
const TIMESTAMP_GRANULARITY: Duration = Duration::from_millis(20);

/// A snapshot of the metadata of a workspace's directories and files.
///
/// The main signal is each inode's ctime. The kernel updates it whenever a file is written, renamed
/// or linked, whenever its mode, owner, attributes, flags or times change, and whenever a directory
/// entry is created or removed. It cannot be set back. Equal fingerprints therefore mean that the
/// workspace was at most read; access times are not compared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkspaceFingerprint {
    root: InodeFingerprint,
    work_dir: InodeFingerprint,
    others: Vec<InodeFingerprint>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct InodeFingerprint {
    device_and_inode: (u64, u64),
    mode: u32,
    owner: (u32, u32),
    links: u64,
    size: u64,
    /// Seconds and nanoseconds, like `ctime`.
    mtime: (i64, i64),
    ctime: (i64, i64),
}

impl Workspace {
    /// Takes a fingerprint of the workspace. Symlinks are not followed.
    pub fn fingerprint(&self) -> io::Result<WorkspaceFingerprint> {
        let run = self.root.join("run");
        let others = [
            self.tmp(),
            run,
            self.results_dir(),
            self.checkpoint_dir(),
            self.metrics_file(),
            self.output_file(),
            self.summary_file(),
        ];

        Ok(WorkspaceFingerprint {
            root: InodeFingerprint::read(&self.root)?,
            work_dir: InodeFingerprint::read(&self.work_dir())?,
            others: others
                .iter()
                .map(|path| InodeFingerprint::read(path))
                .collect::<io::Result<_>>()?,
        })
    }

    /// Makes the workspace as empty as it was at `original`, and returns its new fingerprint. A
    /// modified working directory is deleted and created again. Returns `None` if anything else was
    /// modified. No process may still use the workspace.
    pub fn reset(
        &self,
        original: &WorkspaceFingerprint,
    ) -> io::Result<Option<WorkspaceFingerprint>> {
        let mut current = self.fingerprint()?;
        if current.root != original.root || current.others != original.others {
            return Ok(None);
        }

        if current.work_dir != original.work_dir {
            let work_dir = self.work_dir();
            remove_all(&work_dir)?;
            std::fs::create_dir(&work_dir)?;
            current.root = InodeFingerprint::read(&self.root)?;
            current.work_dir = InodeFingerprint::read(&work_dir)?;
        }
        Ok(Some(current))
    }
}

impl InodeFingerprint {
    fn read(path: &Path) -> io::Result<Self> {
        let meta = path.symlink_metadata()?;
        Ok(Self {
            device_and_inode: (meta.dev(), meta.ino()),
            mode: meta.mode(),
            owner: (meta.uid(), meta.gid()),
            links: meta.nlink(),
            size: meta.size(),
            mtime: (meta.mtime(), meta.mtime_nsec()),
            ctime: (meta.ctime(), meta.ctime_nsec()),
        })
    }
}

impl WorkspaceFingerprint {
    /// Returns whether any change at or after `now` is certain to be detected, because the last
    /// change is too old to share its timestamp.
    pub fn has_stable_timestamps(&self, now: SystemTime) -> bool {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        self.others.iter().chain([&self.root, &self.work_dir]).all(|fingerprint| {
            let (seconds, nanos) = fingerprint.ctime;
            let ctime = Duration::new(
                u64::try_from(seconds).unwrap_or(0),
                u32::try_from(nanos).unwrap_or(0),
            );
            // If the clock was set back, this is false, because nothing can be concluded.
            ctime + TIMESTAMP_GRANULARITY <= now
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn settled(root: &Path) -> (Workspace, WorkspaceFingerprint) {
        let space = Workspace::create(root).expect("made");
        let marks = space.fingerprint().expect("marks");
        assert!(!marks.has_stable_timestamps(UNIX_EPOCH), "a clock that was set back");
        while !marks.has_stable_timestamps(SystemTime::now()) {
            std::thread::sleep(Duration::from_millis(1));
        }
        (space, marks)
    }

    /// A change that a stage can make to its workspace, and then undo as far as possible.
    type Touch = fn(&Workspace) -> io::Result<()>;

    #[test]
    fn workspace_fingerprint_detects_even_reverted_changes() {
        let touches: [(&str, Touch); 12] = [
            ("a file in work", |s| std::fs::write(s.work_dir().join("x"), "")),
            ("a file made and removed in work", |s| {
                std::fs::write(s.work_dir().join("x"), "")?;
                std::fs::remove_file(s.work_dir().join("x"))
            }),
            ("a folder made and removed in /tmp", |s| {
                std::fs::create_dir(s.tmp().join("x"))?;
                std::fs::remove_dir(s.tmp().join("x"))
            }),
            ("a result", |s| std::fs::write(s.results_dir().join("x"), "")),
            ("a checkpoint, removed", |s| {
                std::fs::write(s.checkpoint_dir().join("x"), "")?;
                std::fs::remove_file(s.checkpoint_dir().join("x"))
            }),
            ("metrics, cut off again", |s| {
                std::fs::write(s.metrics_file(), "{}")?;
                std::fs::write(s.metrics_file(), "")
            }),
            ("a summary replaced by another empty file", |s| {
                std::fs::write(s.root.join("run/new"), "")?;
                std::fs::rename(s.root.join("run/new"), s.summary_file())
            }),
            ("a mode, and back", |s| {
                let old = s.work_dir().metadata()?.permissions();
                std::fs::set_permissions(s.work_dir(), PermissionsExt::from_mode(0o700))?;
                std::fs::set_permissions(s.work_dir(), old)
            }),
            ("a time, and back", |s| {
                let (file, meta) =
                    (std::fs::File::open(s.output_file())?, s.output_file().metadata()?);
                let old = std::fs::FileTimes::new().set_modified(meta.modified()?);
                file.set_times(std::fs::FileTimes::new().set_modified(UNIX_EPOCH))?;
                file.set_times(old)
            }),
            ("a second name, removed", |s| {
                std::fs::hard_link(s.output_file(), s.work_dir().join("x"))?;
                std::fs::remove_file(s.work_dir().join("x"))
            }),
            ("a link in the place of a folder", |s| {
                std::fs::remove_dir(s.results_dir())?;
                std::os::unix::fs::symlink("/", s.results_dir())
            }),
            ("something gone", |s| std::fs::remove_file(s.output_file())),
        ];
        for (number, (what, touch)) in touches.into_iter().enumerate() {
            let dir = tempfile::tempdir().expect("a folder");
            let (space, marks) = settled(&dir.path().join(number.to_string()));
            assert_eq!(space.fingerprint().expect("marks"), marks, "nothing was done");
            touch(&space).expect(what);
            assert_ne!(space.fingerprint().ok().as_ref(), Some(&marks), "{what} does not show");
        }
    }

    #[test]
    fn workspace_fingerprint_detects_xattr_change_but_not_parent_rename() {
        let dir = tempfile::tempdir().expect("a folder");
        let around = dir.path().join("a");
        std::fs::create_dir(&around).expect("made");
        let (_, marks) = settled(&around.join("space"));
        std::fs::rename(&around, dir.path().join("b")).expect("renamed");
        let space = Workspace::open(&dir.path().join("b/space"));
        assert_eq!(
            space.fingerprint().expect("marks"),
            marks,
            "only what lies around it was renamed"
        );
        let set = std::process::Command::new("python3")
            .args(["-c", "import os, sys; os.setxattr(sys.argv[1], 'user.x', b'y'); os.removexattr(sys.argv[1], 'user.x')"])
            .arg(space.work_dir())
            .output()
            .expect("python3 runs");
        if !set.status.success() {
            let why = String::from_utf8_lossy(&set.stderr).into_owned();
            return runyard_testkit::skip(format!("no user attributes here: {why}"));
        }
        assert_ne!(space.fingerprint().expect("marks"), marks, "an attribute, set and removed");
    }
}
