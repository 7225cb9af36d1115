//! Validates the blob store that all coordinators share, and migrates a coordinator's local blobs
//! into it.

use std::path::{Path, PathBuf};

use runyard_blobs::StoreError;
use runyard_blobs::store::{BlobLocation, StoreCopy, StoreFiles};

use crate::blob_dir::{is_same, remember, remembered};
use crate::directory::store_dir;
use crate::error::InitError;
use crate::store_marker::{
    INCOMING_DIR, StoreOwnership, foreign_entry, mark_incoming, mark_owned, ownership,
};

/// The reason why a location was rejected as the cluster's blob store. Each `dir` is a path or an
/// `s3://` URL.
#[derive(Debug, thiserror::Error)]
pub enum SharedBlobDirError {
    #[error("failed to access the blob store {dir}")]
    Access {
        dir: String,
        #[source]
        source: Box<StoreError>,
    },
    #[error(transparent)]
    Place(#[from] InitError),
    #[error("{dir} contains the blobs of cluster {}, not of cluster {group}", found.escape_debug())]
    OtherGroup { dir: String, found: String, group: String },
    #[error(
        "{dir} already holds other data, such as `{}`; specify an unused prefix, such as {dir}/runyard",
        found.escape_debug()
    )]
    Occupied { dir: String, found: String },
    /// The location is on a local disk, or on a different mount or server from the one that the
    /// other coordinators use.
    #[error("{dir} is not this cluster's blob store: {}", how_to_share(dir))]
    NotShared { dir: String },
    /// The directory is not mounted, or the location is not the one used before.
    #[error("{dir} contains none of this cluster's blobs{}: {}", last(before.as_deref()), how_to_find(dir))]
    Empty { dir: String, before: Option<String> },
    #[error(
        "{dir} contains an older copy of this cluster's blobs than {before}, which this coordinator last \
         used: start without --blobs, or copy the blobs again"
    )]
    Older { dir: String, before: String },
    #[error(
        "this coordinator stores its blobs in {own}, but {dir} also contains blobs, which are older or belong \
         to another coordinator; specify an empty location, or move the unneeded blobs away"
    )]
    Twice { own: String, dir: String },
    #[error(
        "blobs were being copied to {dir}, but the copy was not completed: start with the location that they \
         came from, put them back in {} or, if none are missing, remove {dir}/{INCOMING_DIR}", own.display()
    )]
    Unfinished { own: PathBuf, dir: String },
    #[error(
        "failed to copy blobs from {} to {dir}; restart to resume the copy, or pass --blobs to copy them \
         to another location", own.display()
    )]
    Copy {
        own: PathBuf,
        dir: String,
        #[source]
        source: Box<StoreError>,
    },
}

fn last(before: Option<&str>) -> String {
    before.map_or_else(String::new, |before| format!(" (last stored in {before})"))
}

fn how_to_share(dir: &str) -> &'static str {
    match dir.starts_with("s3://") {
        true => "all coordinators need the same bucket and prefix, and the same AWS_ENDPOINT_URL",
        false => {
            "all coordinators must share one, for example on NFS, and cannot use local disks; if it is \
             mounted at another path on this host, pass --blobs DIR"
        }
    }
}

fn how_to_find(dir: &str) -> String {
    let (find, create) = match dir.starts_with("s3://") {
        true => (
            "check AWS_ENDPOINT_URL and --blobs",
            format!("create the object {dir}/{PROJECTS}/.keep"),
        ),
        false => (
            "mount the blob directory, or specify it with --blobs DIR",
            format!("run `mkdir -p {dir}/{PROJECTS}`"),
        ),
    };
    format!(
        "{find}; if the blobs are permanently lost, {create} to continue with the work that does not need them"
    )
}

/// The subdirectory of a blob store that holds the blobs.
const PROJECTS: &str = "projects";

/// Connects to a shared store with the process's credentials, and checks that it works. A full
/// store passes, because its blobs must stay readable and collection must be able to run. Blocks.
pub fn connect(location: &BlobLocation) -> Result<StoreFiles, SharedBlobDirError> {
    let files = StoreFiles::from_environment(location).map_err(access(location))?;
    match files.probe() {
        Err(error) if error.is_full() => tracing::warn!(%location, "the blob store is full"),
        probed => probed.map_err(access(location))?,
    }
    Ok(files)
}

fn access(location: &BlobLocation) -> impl Fn(StoreError) -> SharedBlobDirError {
    move |source| SharedBlobDirError::Access { dir: location.to_string(), source: Box::new(source) }
}

/// Fails if a prefix of a bucket holds other data. A later move would copy that data, and report
/// that the prefix can be deleted.
fn check_unused(files: &StoreFiles) -> Result<(), SharedBlobDirError> {
    let location = files.location();
    if location.folder().is_some() {
        return Ok(());
    }
    match foreign_entry(files).map_err(access(location))? {
        Some(found) => Err(SharedBlobDirError::Occupied { dir: location.to_string(), found }),
        None => Ok(()),
    }
}

/// Sets up a coordinator to use a shared blob store. All methods block.
#[derive(Debug)]
pub struct SharedDirSetup<'a> {
    /// The coordinator's data directory.
    pub home: &'a Path,
    pub group: &'a str,
    /// Whether this coordinator is the cluster's only member, which allows it to choose the store.
    pub is_alone: bool,
    /// Whether the state references any blobs.
    pub has_blobs: bool,
    /// The move number to record in a store that this setup completes.
    pub move_number: u64,
}

impl SharedDirSetup<'_> {
    /// Makes `files` this coordinator's blob store and records it for later starts, or returns why
    /// it cannot be used. Blobs in the data directory are copied there first, which may take a long
    /// time.
    pub fn settle(&self, files: &StoreFiles) -> Result<(), SharedBlobDirError> {
        use StoreOwnership::{Incoming, Ours, Unclaimed};
        let (location, own) = (files.location(), store_dir(self.home));
        let (dir, before) = (location.to_string(), remembered(self.home)?);
        let is_known = before.as_ref().is_some_and(|before| is_same(before, location));
        let has_own =
            own.join(PROJECTS).exists() && !is_same(&BlobLocation::Folder(own.clone()), location);
        // If an earlier migration never completed, for example for lack of free space, the blobs
        // are still local and may be migrated to a different location.
        let is_incoming = |before: &BlobLocation| {
            let found = StoreFiles::from_environment(before);
            matches!(found.and_then(|files| ownership(&files, self.group)), Ok(Incoming))
        };
        let before = before.filter(|before| is_known || !has_own || !is_incoming(before));
        let is_filled = || files.has_blobs().map_err(access(location));
        match self.ownership(files)? {
            Ours if has_own && before.is_none() && self.is_alone => {
                return Err(SharedBlobDirError::Twice { own: own.display().to_string(), dir });
            }
            Ours => {
                if let Some(before) = before.filter(|before| !is_known && is_older(files, before)) {
                    return Err(SharedBlobDirError::Older { dir, before: before.to_string() });
                }
            }
            _ if !self.is_alone => return Err(SharedBlobDirError::NotShared { dir }),
            Incoming if has_own => self.copy_local_blobs_to_shared(&own, files)?,
            Unclaimed if has_own && before.is_none() => {
                self.copy_local_blobs_to_shared(&own, files)?
            }
            Incoming if is_filled()? => return Err(SharedBlobDirError::Unfinished { own, dir }),
            mark => {
                // A coordinator that had no blobs yet has migrated none.
                let had_some = self.has_blobs || (is_known && mark == Unclaimed);
                if had_some && !is_filled()? {
                    let before = before.as_ref().map(ToString::to_string);
                    return Err(SharedBlobDirError::Empty { dir, before });
                }
                if mark == Unclaimed && !is_known {
                    check_unused(files)?;
                }
                self.finish(files)?;
            }
        }
        if !is_known {
            remember(self.home, location)?;
        }
        if has_own {
            // All blobs are now in the shared store. If the rename fails, the old directory is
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
            true => Err(SharedBlobDirError::Empty { dir: own.display().to_string(), before: None }),
            false => Ok(()),
        }
    }

    /// Copies the coordinator's local blobs to `to`. An interrupted copy resumes at the next start.
    fn copy_local_blobs_to_shared(
        &self,
        own: &Path,
        to: &StoreFiles,
    ) -> Result<(), SharedBlobDirError> {
        tracing::info!(from = %own.display(), to = %to.location(), "copying blobs");
        let from = StoreFiles::folder(own);
        self.claim(from.location(), to)?;
        remember(self.home, to.location())?;
        let copying = StoreCopy { from: &from, to, in_use: false };
        copying.run(|_| true).map_err(|source| SharedBlobDirError::Copy {
            own: own.to_owned(),
            dir: to.location().to_string(),
            source: Box::new(source),
        })?;
        self.finish(to)
    }

    /// Reads the store's markers. Fails if it belongs to another cluster.
    fn ownership(&self, files: &StoreFiles) -> Result<StoreOwnership, SharedBlobDirError> {
        match ownership(files, self.group).map_err(access(files.location()))? {
            StoreOwnership::Other(found) => {
                let (dir, group) = (files.location().to_string(), self.group.to_owned());
                Err(SharedBlobDirError::OtherGroup { dir, found, group })
            }
            mark => Ok(mark),
        }
    }

    /// Marks `to` as the target of a move from `from`. It must not contain blobs yet.
    pub fn claim(&self, from: &BlobLocation, to: &StoreFiles) -> Result<(), SharedBlobDirError> {
        let location = to.location();
        match self.ownership(to)? {
            StoreOwnership::Incoming => Ok(()),
            StoreOwnership::Unclaimed if !to.has_blobs().map_err(access(location))? => {
                check_unused(to)?;
                mark_incoming(to, self.group).map_err(access(location))
            }
            _ => {
                Err(SharedBlobDirError::Twice { own: from.to_string(), dir: location.to_string() })
            }
        }
    }

    /// Checks that `files` is the store that another coordinator has [claimed](Self::claim).
    pub fn check_claimed(&self, files: &StoreFiles) -> Result<(), SharedBlobDirError> {
        match self.ownership(files)? {
            StoreOwnership::Incoming | StoreOwnership::Ours => Ok(()),
            _ => Err(SharedBlobDirError::NotShared { dir: files.location().to_string() }),
        }
    }

    /// Completes a move by marking `files` as the cluster's blob store.
    pub fn finish(&self, files: &StoreFiles) -> Result<(), SharedBlobDirError> {
        mark_owned(files, self.group, self.move_number).map_err(access(files.location()))
    }
}

/// Returns the path to which a coordinator's local blobs are renamed after a migration. They are no
/// longer needed.
pub fn moved(home: &Path) -> PathBuf {
    store_dir(home).with_extension("moved")
}

/// Returns whether `before` was written to after `files` was copied from it. An unreadable store
/// counts as having nothing newer.
fn is_older(files: &StoreFiles, before: &BlobLocation) -> bool {
    let there = StoreFiles::from_environment(before).and_then(|before| before.last_term());
    matches!((files.last_term(), there), (Ok(here), Ok(there)) if there > here)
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
            let sharer =
                SharedDirSetup { home: &home, group: "G1", is_alone, has_blobs, move_number: 0 };
            sharer.settle(&files(&self.at(name)))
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
        SharedDirSetup {
            home: &home,
            group: "G1",
            is_alone: true,
            has_blobs: true,
            move_number: 0,
        }
        .claim(&at(&store_dir(&home)), &files(&shared))
        .expect("it is empty");
        for _ in 0..2 {
            hosts.settle("shared", true, true).expect("it is copied, or was");
            assert_eq!(remembered(&home).expect("read"), Some(at(&shared)));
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
        let sharer = SharedDirSetup {
            home: &home,
            group: "G1",
            is_alone: true,
            has_blobs: false,
            move_number: 0,
        };
        sharer.claim(&at(&store_dir(&home)), &files(&shared)).expect("it is empty");
        remember(&home, &at(&shared)).expect("written");
        for _ in 0..2 {
            sharer.settle(&files(&shared)).expect("nothing is missing");
            assert!(shared.join("group").exists() && !shared.join(INCOMING_DIR).exists());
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
        let sharer = SharedDirSetup {
            home: &home,
            group: "G1",
            is_alone: true,
            has_blobs: true,
            move_number: 0,
        };
        sharer.claim(&at(&store_dir(&home)), &files(&small)).expect("it is empty");
        remember(&home, &at(&small)).expect("written");
        sharer.settle(&files(&large)).expect("they are copied");
        assert_eq!(remembered(&home).expect("read"), Some(at(&large)));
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

    #[test]
    fn target_of_an_uncommitted_move_is_visible_to_peers_but_cannot_be_started_with() {
        let hosts = SharedDirFixture::new();
        let (home, target) = (hosts.at("home"), files(&hosts.at("target")));
        let sharer = SharedDirSetup {
            home: &home,
            group: "G1",
            is_alone: false,
            has_blobs: true,
            move_number: 2,
        };
        sharer.check_claimed(&target).expect_err("this host sees another directory");
        sharer.claim(&at(&hosts.at("old")), &target).expect("it is empty");
        sharer.check_claimed(&target).expect("it sees the claim");
        hosts.write("target", 1);
        for is_alone in [true, false] {
            hosts.settle("target", is_alone, true).expect_err("the copy may be incomplete");
        }
        sharer.finish(&target).expect("marked");
        sharer.settle(&target).expect("it is complete");
        assert_eq!(crate::store_marker::move_number(&target).expect("read"), 2);
    }

    fn at(dir: &Path) -> BlobLocation {
        BlobLocation::Folder(dir.to_owned())
    }

    fn files(dir: &Path) -> StoreFiles {
        StoreFiles::folder(dir)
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
