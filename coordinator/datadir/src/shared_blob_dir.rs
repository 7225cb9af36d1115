//! The folder of blobs that all peers share: which one it is, and how a coordinator that has its blobs to itself comes to have
//! them there.

use std::path::{Path, PathBuf};

use runyard_blobs::StoreError;
use runyard_blobs::store::{StoreCopyOptions, last_term};

use crate::blob_dir::{is_same, remember, remembered};
use crate::directory::store_dir;
use crate::error::InitError;

/// Why a folder is not taken for the group's.
#[derive(Debug, thiserror::Error)]
pub enum SharedBlobDirError {
    #[error("cannot use the folder of blobs {}", dir.display())]
    Io {
        dir: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    Place(#[from] InitError),
    #[error("{} holds the blobs of group {found}, not of {group}", dir.display())]
    OtherGroup { dir: PathBuf, found: String, group: String },
    /// A local disk, or another mount than the other peers have.
    #[error(
        "{} is not the folder in which this group keeps its blobs: all peers must share one, as on NFS, and can't use local disks; --blobs DIR names it where this host sees it elsewhere", dir.display()
    )]
    NotShared { dir: PathBuf },
    /// It is not mounted, or another one than before.
    #[error(
        "{} has none of this group's blobs{}: mount the folder that has them, or name it by --blobs DIR; if they are lost for good, `mkdir -p {}` says so, and what needs none of them goes on",
        dir.display(), last(before.as_deref()), dir.join(PROJECTS).display()
    )]
    Empty { dir: PathBuf, before: Option<PathBuf> },
    #[error(
        "{} has older blobs of this group than {}, where this coordinator had them last: start it without --blobs, or copy them anew", dir.display(), before.display()
    )]
    Older { dir: PathBuf, before: PathBuf },
    #[error(
        "this coordinator has its blobs in {}, and there are blobs in {}, too: these are older, or another's; name an empty folder, or move away what is not needed", own.display(), dir.display()
    )]
    Twice { own: PathBuf, dir: PathBuf },
    #[error(
        "the blobs were being copied from {} to {}, and are gone there: put them back; if nothing is missing, remove {}", own.display(), dir.display(), coming(dir).display()
    )]
    Unfinished { own: PathBuf, dir: PathBuf },
    #[error(
        "cannot copy the blobs from {} to {}; the next start goes on with it, or copies them to another folder that --blobs DIR names", own.display(), dir.display()
    )]
    Copy {
        own: PathBuf,
        dir: PathBuf,
        #[source]
        source: Box<StoreError>,
    },
}

fn last(before: Option<&Path>) -> String {
    before.map_or_else(String::new, |before| format!(", which lay in {} last", before.display()))
}

/// The file that tells whose folder it is. Whoever does not see it sees another folder.
const MARK: &str = "group";
/// In a folder of blobs: where they are.
const PROJECTS: &str = "projects";

/// A coordinator that is to share a folder.
#[derive(Debug)]
pub struct SharedDirSetup<'a> {
    /// Its own directory.
    pub home: &'a Path,
    pub group: &'a str,
    /// Nobody else is in the group yet: it may say which folder it is.
    pub is_alone: bool,
    /// The state names blobs.
    pub has_blobs: bool,
}

/// Whose mark a folder has.
enum DirOwnership {
    Ours,
    /// Ours, and not all is there yet.
    Coming,
    None,
}

impl SharedDirSetup<'_> {
    /// Makes `dir` the folder of this coordinator's blobs, from now on also without being told; or says why it can't be. What it
    /// has in its own directory is copied there first, which may take long.
    pub fn settle(&self, dir: &Path) -> Result<(), SharedBlobDirError> {
        let before = remembered(self.home)?;
        let is_known = before.as_deref().is_some_and(|before| is_same(before, dir));
        let own = store_dir(self.home);
        let has_own = own.join(PROJECTS).exists() && !is_same(&own, dir);
        // Where they never came whole, as for want of room, they are still here, and may go elsewhere.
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
            DirOwnership::Coming if has_own => self.move_here(&own, dir)?,
            DirOwnership::None if has_own && before.is_none() => self.move_here(&own, dir)?,
            DirOwnership::Coming if dir.join(PROJECTS).exists() => {
                return Err(SharedBlobDirError::Unfinished { own, dir: dir.to_owned() });
            }
            mark @ (DirOwnership::Coming | DirOwnership::None) => {
                // A coordinator that had none yet has moved none.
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
            // All of it is in the shared folder. One that stays is looked at no more.
            let aside = moved(self.home);
            if let Err(error) = fs_err::rename(&own, &aside) {
                tracing::warn!(%error, "the folder that blobs were copied from stays as it is");
            }
        }
        Ok(())
    }

    /// Whether the coordinator can have its blobs to itself in `own`: there are some if there must be.
    pub fn check_own(&self, own: &Path) -> Result<(), SharedBlobDirError> {
        match self.has_blobs && !own.join(PROJECTS).exists() {
            true => Err(SharedBlobDirError::Empty { dir: own.to_owned(), before: None }),
            false => Ok(()),
        }
    }

    /// Copies what this coordinator has to itself. Whoever breaks off here goes on with the next start.
    fn move_here(&self, own: &Path, dir: &Path) -> Result<(), SharedBlobDirError> {
        tracing::info!(from = %own.display(), to = %dir.display(), "copying the blobs");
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

    /// Says that this coordinator's blobs are coming to `dir`, where there must be none.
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

    /// All is there: the folder is the group's.
    fn finish(&self, dir: &Path) -> Result<(), SharedBlobDirError> {
        fs_err::rename(coming(dir).join(MARK), dir.join(MARK))
            .and_then(|()| fs_err::File::open(dir)?.sync_all())
            .map_err(|source| SharedBlobDirError::Io { dir: dir.to_owned(), source })?;
        // Nobody looks there any more.
        let _ = fs_err::remove_dir_all(coming(dir));
        Ok(())
    }
}

/// Whether `dir` is some group's folder of blobs. Where it should be and is not, nothing is mounted.
pub fn is_marked(dir: &Path) -> bool {
    dir.join(MARK).exists()
}

/// What a folder has while blobs are being copied to it: the mark that it will have, and what is on its way.
pub fn coming(dir: &Path) -> PathBuf {
    dir.join("coming")
}

/// Where a coordinator's own blobs lie once they were copied: nobody needs them any more.
pub fn moved(home: &Path) -> PathBuf {
    store_dir(home).with_extension("moved")
}

/// Whether somebody wrote to `before` after `dir` was copied from there. One that can't be looked into has nothing newer.
fn is_older(dir: &Path, before: &Path) -> bool {
    matches!((last_term(dir), last_term(before)), (Ok(here), Ok(there)) if there > here)
}

#[cfg(test)]
mod tests {
    use runyard_blobs::LocalStore;
    use runyard_types::ProjectName;

    use super::*;

    /// A coordinator's directory, and folders that others may see.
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

        /// A leader writes to the folder.
        fn write(&self, name: &str, term: u64) {
            let store = LocalStore::share(self.at(name), 1).expect("a store");
            store.take_over(term).expect("takes over");
            store.put_blob(&ProjectName::default_project(), format!("{term}")).expect("written");
        }
    }

    #[test]
    fn a_group_told_to_use_local_disks_is_refused() {
        let hosts = SharedDirFixture::new();
        hosts.settle("shared", true, false).expect("the first peer makes it the group's");
        hosts.settle("shared", false, true).expect("another peer sees the same");
        let refused = hosts.settle("local", false, true).expect_err("nobody shares it");
        assert!(refused.to_string().contains("can't use local disks"), "{refused}");
        fs_err::write(hosts.at("shared/group"), "G2\n").expect("written");
        let refused = hosts.settle("shared", true, false).expect_err("another group's");
        assert!(matches!(refused, SharedBlobDirError::OtherGroup { .. }), "{refused}");
    }

    #[test]
    fn what_a_coordinator_had_to_itself_comes_along_and_the_place_is_remembered() {
        let hosts = SharedDirFixture::new();
        let (home, project) = (hosts.at("home"), ProjectName::default_project());
        let own = LocalStore::open(store_dir(&home)).expect("a store");
        let id = own.put_blob(&project, "from before").expect("written");
        drop(own);
        hosts.write("others", 1);
        let refused = hosts.settle("others", true, true).expect_err("there are blobs");
        assert!(matches!(refused, SharedBlobDirError::Twice { .. }), "{refused}");
        assert_eq!(remembered(&home).expect("read"), None, "nothing is changed");

        // It breaks off in the middle, and the next start goes on.
        let shared = hosts.at("shared");
        SharedDirSetup { home: &home, group: "G1", is_alone: true, has_blobs: true }
            .claim(&shared)
            .expect("it is empty");
        for _ in 0..2 {
            hosts.settle("shared", true, true).expect("it is copied, or was");
            assert_eq!(remembered(&home).expect("read").as_deref(), Some(shared.as_path()));
            assert!(!store_dir(&home).exists() && moved(&home).exists());
        }
        let store = LocalStore::share(&shared, 1).expect("a store");
        store.take_over(1).expect("takes over");
        store.get_blob(&project, &id).expect("it came along");
    }

    #[test]
    fn a_coordinator_that_has_no_blobs_yet_can_be_told_to_move_them() {
        let hosts = SharedDirFixture::new();
        let (home, shared) = (hosts.at("home"), hosts.at("shared"));
        drop(LocalStore::open(store_dir(&home)).expect("a store"));
        // As it begins anew.
        let sharer = SharedDirSetup { home: &home, group: "G1", is_alone: true, has_blobs: false };
        sharer.claim(&shared).expect("it is empty");
        remember(&home, &shared).expect("written");
        for _ in 0..2 {
            sharer.settle(&shared).expect("nothing is missing");
            assert!(shared.join(MARK).exists() && !coming(&shared).exists());
        }
    }

    #[test]
    fn blobs_that_found_no_room_in_one_folder_can_go_to_another() {
        let hosts = SharedDirFixture::new();
        let (home, small, large) = (hosts.at("home"), hosts.at("small"), hosts.at("large"));
        let own = LocalStore::open(store_dir(&home)).expect("a store");
        own.put_blob(&ProjectName::default_project(), "from before").expect("written");
        drop(own);
        // A start that could not copy them leaves this.
        let sharer = SharedDirSetup { home: &home, group: "G1", is_alone: true, has_blobs: true };
        sharer.claim(&small).expect("it is empty");
        remember(&home, &small).expect("written");
        sharer.settle(&large).expect("they are copied");
        assert_eq!(remembered(&home).expect("read"), Some(large.clone()));
        assert!(large.join(PROJECTS).exists() && !store_dir(&home).exists());
    }

    #[test]
    fn a_folder_that_lacks_the_groups_blobs_or_has_older_ones_is_refused() {
        let hosts = SharedDirFixture::new();
        hosts.settle("shared", true, false).expect("new");
        hosts.write("shared", 3);
        // It is copied as it is, and used there.
        copy(&hosts.at("shared"), &hosts.at("larger"));
        hosts.settle("larger", true, true).expect("all is there");
        hosts.write("larger", 4);
        let refused = hosts.settle("shared", true, true).expect_err("it is older");
        assert!(refused.to_string().contains("start it without --blobs"), "{refused}");

        // Nothing is mounted.
        fs_err::rename(hosts.at("larger"), hosts.at("away")).expect("renamed");
        for name in ["larger", "elsewhere"] {
            fs_err::create_dir(hosts.at(name)).expect("made");
            let refused = hosts.settle(name, true, true).expect_err("nothing is there");
            assert!(refused.to_string().contains("which lay in"), "{refused}");
            assert_eq!(fs_err::read_dir(hosts.at(name)).expect("read").count(), 0);
        }
        // Somebody says that they are lost.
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
