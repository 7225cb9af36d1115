//! Validates the blob directory that all coordinators share, and migrates a coordinator's local
//! blobs into it.

use std::path::{Path, PathBuf};

use runyard_blobs::StoreError;
use runyard_blobs::store::{StoreCopyOptions, last_term};

use crate::blob_dir::{is_same, remember, remembered};
use crate::directory::store_dir;
use crate::error::InitError;

/// The reason why a directory was rejected as the cluster's blob directory.
#[derive(Debug, thiserror::Error)]
pub enum SharedBlobDirError {
    #[error("failed to access blob directory {}", dir.display())]
    Io {
        dir: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    Place(#[from] InitError),
    #[error("{} contains the blobs of cluster {found}, not of cluster {group}", dir.display())]
    OtherGroup { dir: PathBuf, found: String, group: String },
    /// The directory is on a local disk, or on a different mount from the one that the other
    /// coordinators use.
    #[error(
        "{} is not this cluster's blob directory: all coordinators must share one, for example on NFS, and \
         cannot use local disks; if it is mounted at another path on this host, pass --blobs DIR", dir.display()
    )]
    NotShared { dir: PathBuf },
    /// The directory is not mounted, or is not the one used before.
    #[error(
        "{} contains none of this cluster's blobs{}: mount the blob directory, or specify it with --blobs \
         DIR; if the blobs are permanently lost, run `mkdir -p {}` to continue with the work that does not \
         need them",
        dir.display(), last(before.as_deref()), dir.join(PROJECTS).display()
    )]
    Empty { dir: PathBuf, before: Option<PathBuf> },
    #[error(
        "{} contains an older copy of this cluster's blobs than {}, which this coordinator last used: start \
         without --blobs, or copy the blobs again", dir.display(), before.display()
    )]
    Older { dir: PathBuf, before: PathBuf },
    #[error(
        "this coordinator stores its blobs in {}, but {} also contains blobs, which are older or belong to \
         another coordinator; specify an empty directory, or move the unneeded blobs away", own.display(), dir.display()
    )]
    Twice { own: PathBuf, dir: PathBuf },
    #[error(
        "blobs were being copied from {} to {}, but are no longer in the source directory: put them back \
         or, if none are missing, remove {}", own.display(), dir.display(), coming(dir).display()
    )]
    Unfinished { own: PathBuf, dir: PathBuf },
    #[error(
        "failed to copy blobs from {} to {}; restart to resume the copy, or pass --blobs DIR to copy them \
         to another directory", own.display(), dir.display()
    )]
    Copy {
        own: PathBuf,
        dir: PathBuf,
        #[source]
        source: Box<StoreError>,
    },
}

fn last(before: Option<&Path>) -> String {
    before.map_or_else(String::new, |before| format!(" (last stored in {})", before.display()))
}

/// Name of the marker file that holds the owning cluster's ID. A coordinator that does not see the
/// file is looking at a different directory.
const MARK: &str = "group";
/// The subdirectory of a blob directory that holds the blobs.
const PROJECTS: &str = "projects";

/// Sets up a coordinator to use a shared blob directory.
#[derive(Debug)]
pub struct SharedDirSetup<'a> {
    /// The coordinator's data directory.
    pub home: &'a Path,
    pub group: &'a str,
    /// Whether this coordinator is the cluster's only member, which allows it to choose the
    /// directory.
    pub is_alone: bool,
    /// Whether the state references any blobs.
    pub has_blobs: bool,
}

/// What a directory's marker file says about its owner.
enum DirOwnership {
    Ours,
    /// The directory belongs to this cluster, but the migration into it is incomplete.
    Coming,
    None,
}

impl SharedDirSetup<'_> {
    /// Makes `dir` this coordinator's blob directory and records it for later starts, or returns
    /// why it cannot be used. Blobs in the data directory are copied there first, which may take a
    /// long time.
    pub fn settle(&self, dir: &Path) -> Result<(), SharedBlobDirError> {
        let before = remembered(self.home)?;
        let is_known = before.as_deref().is_some_and(|before| is_same(before, dir));
        let own = store_dir(self.home);
        let has_own = own.join(PROJECTS).exists() && !is_same(&own, dir);
        // If an earlier migration never completed, for example for lack of free space, the blobs
        // are still local and may be migrated to a different directory.
        let is_coming = |before: &PathBuf| matches!(self.mark(before), Ok(DirOwnership::Coming));
        let before = before.filter(|before| is_known || !has_own || !is_coming(before));
        match self.mark(dir)? {
            DirOwnership::Ours if has_own && before.is_none() && self.is_alone => {
                return Err(SharedBlobDirError::Twice { own, dir: dir.to_owned() });
            }
            DirOwnership::Ours => {
                if let Some(before) = before.filter(|before| !is_known && is_older(dir, before)) {
                    return Err(SharedBlobDirError::Older { dir: dir.to_owned(), before });
                }
            }
            DirOwnership::Coming | DirOwnership::None if !self.is_alone => {
                return Err(SharedBlobDirError::NotShared { dir: dir.to_owned() });
            }
            DirOwnership::Coming if has_own => self.copy_local_blobs_to_shared(&own, dir)?,
            DirOwnership::None if has_own && before.is_none() => {
                self.copy_local_blobs_to_shared(&own, dir)?
            }
            DirOwnership::Coming if dir.join(PROJECTS).exists() => {
                return Err(SharedBlobDirError::Unfinished { own, dir: dir.to_owned() });
            }
            mark @ (DirOwnership::Coming | DirOwnership::None) => {
                // A coordinator that had no blobs yet has migrated none.
                let had_some = self.has_blobs || (is_known && matches!(mark, DirOwnership::None));
                if had_some && !dir.join(PROJECTS).exists() {
                    return Err(SharedBlobDirError::Empty { dir: dir.to_owned(), before });
                }
                self.begin(dir)?;
                self.finish(dir)?;
            }
        }
        if !is_known {
            remember(self.home, dir)?;
        }
        if has_own {
            // All blobs are now in the shared directory. If the rename fails, the old directory is
            // ignored from now on.
            let aside = moved(self.home);
            if let Err(error) = fs_err::rename(&own, &aside) {
                tracing::warn!(%error, "failed to rename the old blob directory after copying it");
            }
        }
        Ok(())
    }

    /// Checks that the coordinator can use its local blob directory `own`: it must contain blobs if
    /// the state references any.
    pub fn check_local_blob_dir(&self, own: &Path) -> Result<(), SharedBlobDirError> {
        match self.has_blobs && !own.join(PROJECTS).exists() {
            true => Err(SharedBlobDirError::Empty { dir: own.to_owned(), before: None }),
            false => Ok(()),
        }
    }

    /// Copies the coordinator's local blobs to `dir`. An interrupted copy resumes at the next
    /// start.
    fn copy_local_blobs_to_shared(&self, own: &Path, dir: &Path) -> Result<(), SharedBlobDirError> {
        tracing::info!(from = %own.display(), to = %dir.display(), "copying blobs");
        self.claim(dir)?;
        remember(self.home, dir)?;
        let making = coming(dir);
        let copying = StoreCopyOptions { from: own, to: dir, making: &making, in_use: false };
        copying.run(|_| true).map_err(|source| SharedBlobDirError::Copy {
            own: own.to_owned(),
            dir: dir.to_owned(),
            source: Box::new(source),
        })?;
        self.finish(dir)
    }

    fn mark(&self, dir: &Path) -> Result<DirOwnership, SharedBlobDirError> {
        for (path, mark) in
            [(dir.join(MARK), DirOwnership::Ours), (coming(dir).join(MARK), DirOwnership::Coming)]
        {
            match fs_err::read_to_string(&path) {
                Ok(found) if found.trim() == self.group => return Ok(mark),
                Ok(found) => {
                    let (found, group) = (found.trim().to_owned(), self.group.to_owned());
                    return Err(SharedBlobDirError::OtherGroup {
                        dir: dir.to_owned(),
                        found,
                        group,
                    });
                }
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(source) => return Err(SharedBlobDirError::Io { dir: dir.to_owned(), source }),
            }
        }
        Ok(DirOwnership::None)
    }

    /// Marks `dir` as the destination of this coordinator's blob migration. It must not contain
    /// blobs yet.
    pub fn claim(&self, dir: &Path) -> Result<(), SharedBlobDirError> {
        match self.mark(dir)? {
            DirOwnership::Coming => Ok(()),
            DirOwnership::None if !dir.join(PROJECTS).exists() => self.begin(dir),
            DirOwnership::None | DirOwnership::Ours => {
                Err(SharedBlobDirError::Twice { own: store_dir(self.home), dir: dir.to_owned() })
            }
        }
    }

    fn begin(&self, dir: &Path) -> Result<(), SharedBlobDirError> {
        let io = |source| SharedBlobDirError::Io { dir: dir.to_owned(), source };
        let coming = coming(dir);
        fs_err::create_dir_all(&coming).map_err(io)?;
        let aside = coming.join(".new");
        fs_err::write(&aside, format!("{}\n", self.group))
            .and_then(|()| fs_err::File::open(&aside)?.sync_all())
            .and_then(|()| fs_err::rename(&aside, coming.join(MARK)))
            .and_then(|()| fs_err::File::open(&coming)?.sync_all())
            .and_then(|()| fs_err::File::open(dir)?.sync_all())
            .map_err(io)
    }

    /// Completes the migration by marking `dir` as the cluster's blob directory.
    fn finish(&self, dir: &Path) -> Result<(), SharedBlobDirError> {
        fs_err::rename(coming(dir).join(MARK), dir.join(MARK))
            .and_then(|()| fs_err::File::open(dir)?.sync_all())
            .map_err(|source| SharedBlobDirError::Io { dir: dir.to_owned(), source })?;
        // Best effort: the staging directory is no longer read.
        let _ = fs_err::remove_dir_all(coming(dir));
        Ok(())
    }
}

/// Returns whether `dir` is marked as some cluster's blob directory. If an expected marker is
/// missing, the directory is not mounted.
pub fn is_marked(dir: &Path) -> bool {
    dir.join(MARK).exists()
}

/// Returns the staging directory that exists in `dir` during a migration. It holds the future
/// marker file and the files being copied.
pub fn coming(dir: &Path) -> PathBuf {
    dir.join("coming")
}

/// Returns the path to which a coordinator's local blobs are renamed after a migration. They are no
/// longer needed.
pub fn moved(home: &Path) -> PathBuf {
    store_dir(home).with_extension("moved")
}

/// Returns whether `before` was written to after `dir` was copied from it. An unreadable directory
/// counts as having nothing newer.
fn is_older(dir: &Path, before: &Path) -> bool {
    matches!((last_term(dir), last_term(before)), (Ok(here), Ok(there)) if there > here)
}

#[cfg(test)]
mod tests {
    use runyard_blobs::BlobStore;
    use runyard_types::ProjectName;

    use super::*;

    /// A data directory and candidate shared blob directories.
    struct SharedDirFixture(tempfile::TempDir);

    impl SharedDirFixture {
        fn new() -> Self {
            let root = tempfile::tempdir().expect("a folder");
            fs_err::create_dir(root.path().join("home")).expect("made");
            Self(root)
        }

        fn at(&self, name: &str) -> PathBuf {
            self.0.path().join(name)
        }

        fn settle(
            &self,
            name: &str,
            is_alone: bool,
            has_blobs: bool,
        ) -> Result<(), SharedBlobDirError> {
            let home = self.at("home");
            let sharer = SharedDirSetup { home: &home, group: "G1", is_alone, has_blobs };
            sharer.settle(&self.at(name))
        }

        /// Writes to the directory as the leader of `term`.
        fn write(&self, name: &str, term: u64) {
            let store = BlobStore::share(self.at(name), 1).expect("a store");
            store.take_over(term).expect("takes over");
            store.put_blob(&ProjectName::default_project(), format!("{term}")).expect("written");
        }
    }

    #[test]
    fn multi_peer_cluster_rejects_unshared_blob_directory() {
        let hosts = SharedDirFixture::new();
        hosts.settle("shared", true, false).expect("the first peer makes it the group's");
        hosts.settle("shared", false, true).expect("another peer sees the same");
        let refused = hosts.settle("local", false, true).expect_err("nobody shares it");
        assert!(refused.to_string().contains("cannot use local disks"), "{refused}");
        fs_err::write(hosts.at("shared/group"), "G2\n").expect("written");
        let refused = hosts.settle("shared", true, false).expect_err("another group's");
        assert!(matches!(refused, SharedBlobDirError::OtherGroup { .. }), "{refused}");
    }

    #[test]
    fn local_blobs_migrate_to_shared_directory_and_setting_persists() {
        let hosts = SharedDirFixture::new();
        let (home, project) = (hosts.at("home"), ProjectName::default_project());
        let own = BlobStore::open(store_dir(&home)).expect("a store");
        let id = own.put_blob(&project, "from before").expect("written");
        drop(own);
        hosts.write("others", 1);
        let refused = hosts.settle("others", true, true).expect_err("there are blobs");
        assert!(matches!(refused, SharedBlobDirError::Twice { .. }), "{refused}");
        assert_eq!(remembered(&home).expect("read"), None, "nothing is changed");

        // The migration is interrupted and resumes at the next start.
        let shared = hosts.at("shared");
        SharedDirSetup { home: &home, group: "G1", is_alone: true, has_blobs: true }
            .claim(&shared)
            .expect("it is empty");
        for _ in 0..2 {
            hosts.settle("shared", true, true).expect("it is copied, or was");
            assert_eq!(remembered(&home).expect("read").as_deref(), Some(shared.as_path()));
            assert!(!store_dir(&home).exists() && moved(&home).exists());
        }
        let store = BlobStore::share(&shared, 1).expect("a store");
        store.take_over(1).expect("takes over");
        store.get_blob(&project, &id).expect("it came along");
    }

    #[test]
    fn blob_migration_works_for_coordinator_without_blobs() {
        let hosts = SharedDirFixture::new();
        let (home, shared) = (hosts.at("home"), hosts.at("shared"));
        drop(BlobStore::open(store_dir(&home)).expect("a store"));
        // What the coordinator does as it restarts.
        let sharer = SharedDirSetup { home: &home, group: "G1", is_alone: true, has_blobs: false };
        sharer.claim(&shared).expect("it is empty");
        remember(&home, &shared).expect("written");
        for _ in 0..2 {
            sharer.settle(&shared).expect("nothing is missing");
            assert!(shared.join(MARK).exists() && !coming(&shared).exists());
        }
    }

    #[test]
    fn failed_blob_migration_can_be_redirected_to_another_directory() {
        let hosts = SharedDirFixture::new();
        let (home, small, large) = (hosts.at("home"), hosts.at("small"), hosts.at("large"));
        let own = BlobStore::open(store_dir(&home)).expect("a store");
        own.put_blob(&ProjectName::default_project(), "from before").expect("written");
        drop(own);
        // Simulate a start that failed to copy the blobs.
        let sharer = SharedDirSetup { home: &home, group: "G1", is_alone: true, has_blobs: true };
        sharer.claim(&small).expect("it is empty");
        remember(&home, &small).expect("written");
        sharer.settle(&large).expect("they are copied");
        assert_eq!(remembered(&home).expect("read"), Some(large.clone()));
        assert!(large.join(PROJECTS).exists() && !store_dir(&home).exists());
    }

    #[test]
    fn shared_directory_with_missing_or_stale_blobs_is_rejected() {
        let hosts = SharedDirFixture::new();
        hosts.settle("shared", true, false).expect("new");
        hosts.write("shared", 3);
        // The directory is copied verbatim, and the copy is used.
        copy(&hosts.at("shared"), &hosts.at("larger"));
        hosts.settle("larger", true, true).expect("all is there");
        hosts.write("larger", 4);
        let refused = hosts.settle("shared", true, true).expect_err("it is older");
        assert!(refused.to_string().contains("start without --blobs"), "{refused}");

        // Nothing is mounted.
        fs_err::rename(hosts.at("larger"), hosts.at("away")).expect("renamed");
        for name in ["larger", "elsewhere"] {
            fs_err::create_dir(hosts.at(name)).expect("made");
            let refused = hosts.settle(name, true, true).expect_err("nothing is there");
            assert!(refused.to_string().contains("last stored in"), "{refused}");
            assert_eq!(fs_err::read_dir(hosts.at(name)).expect("read").count(), 0);
        }
        // The operator declares the blobs lost.
        fs_err::create_dir(hosts.at("elsewhere/projects")).expect("made");
        hosts.settle("elsewhere", true, true).expect("it begins anew");
    }

    fn copy(from: &Path, to: &Path) {
        fs_err::create_dir(to).expect("made");
        for entry in fs_err::read_dir(from).expect("read").map(|entry| entry.expect("a name")) {
            let there = to.join(entry.file_name());
            match entry.path().is_dir() {
                true => copy(&entry.path(), &there),
                false => drop(fs_err::copy(entry.path(), there).expect("copied")),
            }
        }
    }
}
