//! Validates the blob store that all coordinators share, and migrates a coordinator's local blobs
//! into it.

use std::path::{Path, PathBuf};

use runyard_blobs::StoreError;
use runyard_blobs::store::{BlobLocation, StoreCopy, StoreFiles, StoreUse};

use crate::blob_dir::{is_same_location, record_location, recorded_location};
use crate::directory::local_blob_dir;
use crate::error::InitError;
use crate::restored::{RestoreMode, RestoreRecord, find_store_use};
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
    DataDir(#[from] InitError),
    #[error("{dir} contains the blobs of cluster {}, not of cluster {cluster_id}", owner.escape_debug())]
    OtherCluster { dir: String, owner: String, cluster_id: String },
    #[error(
        "{dir} already holds other data, such as `{}`; specify an unused prefix, such as {dir}/runyard",
        entry.escape_debug()
    )]
    Occupied { dir: String, entry: String },
    /// A restored cluster would lock out the cluster that it was copied from.
    #[error("the blob store {dir} is in use by another cluster: {evidence}; it was not taken over")]
    InUse { dir: String, evidence: StoreUse },
    #[error(
        "the blob store {dir} was in use by another cluster at an earlier start; it was not taken over"
    )]
    WasInUse { dir: String },
    /// The location is on a local disk, or on a different mount or server from the one that the
    /// other coordinators use.
    #[error("{dir} is not this cluster's blob store: {}", how_to_share(dir))]
    NotShared { dir: String },
    /// The directory is not mounted, or the location is not the one used before.
    #[error("{dir} contains none of this cluster's blobs{}: {}", previous_location_note(previous.as_deref()), how_to_find(dir))]
    Empty { dir: String, previous: Option<String> },
    #[error(
        "{dir} contains an older copy of this cluster's blobs than {previous}, which this coordinator last \
         used: start without --blobs, or copy the blobs again"
    )]
    Older { dir: String, previous: String },
    #[error(
        "this coordinator stores its blobs in {local}, but {dir} also contains blobs, which are older or belong \
         to another coordinator; specify an empty location, or move the unneeded blobs away"
    )]
    BlobsInBoth { local: String, dir: String },
    #[error(
        "blobs were being copied to {dir}, but the copy was not completed: start with the location that they \
         came from, put them back in {} or, if none are missing, remove {dir}/{INCOMING_DIR}", local.display()
    )]
    Unfinished { local: PathBuf, dir: String },
    #[error(
        "failed to copy blobs from {} to {dir}; restart to resume the copy, or pass --blobs to copy them \
         to another location", local.display()
    )]
    Copy {
        local: PathBuf,
        dir: String,
        #[source]
        source: Box<StoreError>,
    },
}

fn previous_location_note(previous: Option<&str>) -> String {
    previous.map_or_else(String::new, |previous| format!(" (last stored in {previous})"))
}

fn how_to_share(dir: &str) -> &'static str {
    if dir.starts_with("s3://") {
        return "all coordinators need the same bucket and prefix, and the same AWS_ENDPOINT_URL";
    }
    "all coordinators must share one, for example on NFS, and cannot use local disks; if it is \
     mounted at another path on this host, pass --blobs DIR"
}

fn how_to_find(dir: &str) -> String {
    let (find, create) = if dir.starts_with("s3://") {
        (
            "check AWS_ENDPOINT_URL and --blobs",
            format!("create the object {dir}/{PROJECTS_DIR}/.keep"),
        )
    } else {
        (
            "mount the blob directory, or specify it with --blobs DIR",
            format!("run `mkdir -p {dir}/{PROJECTS_DIR}`"),
        )
    };
    format!(
        "{find}; if the blobs are permanently lost, {create} to continue with the work that does not need them"
    )
}

/// The subdirectory of a blob store that holds the blobs.
const PROJECTS_DIR: &str = "projects";

/// Connects to a shared store with the process's credentials, and checks that it works. A full
/// store passes, because its blobs must stay readable and garbage collection must be able to run.
/// Blocks.
pub fn connect(location: &BlobLocation) -> Result<StoreFiles, SharedBlobDirError> {
    let files = StoreFiles::from_environment(location).map_err(access_error(location))?;
    match files.probe() {
        Err(error) if error.is_full() => tracing::warn!(%location, "the blob store is full"),
        probed => probed.map_err(access_error(location))?,
    }
    Ok(files)
}

fn access_error(location: &BlobLocation) -> impl Fn(StoreError) -> SharedBlobDirError {
    move |source| SharedBlobDirError::Access { dir: location.to_string(), source: Box::new(source) }
}

/// Fails if a prefix of a bucket holds other data. A later migration to another store would copy
/// that data, and report that the prefix can be deleted.
fn check_unused(files: &StoreFiles) -> Result<(), SharedBlobDirError> {
    let location = files.location();
    if location.folder().is_some() {
        return Ok(());
    }

    match foreign_entry(files).map_err(access_error(location))? {
        Some(entry) => Err(SharedBlobDirError::Occupied { dir: location.to_string(), entry }),
        None => Ok(()),
    }
}

/// Sets up a coordinator to use a shared blob store. All methods block.
#[derive(Debug)]
pub struct SharedDirSetup<'a> {
    /// The coordinator's data directory.
    pub data_dir: &'a Path,
    pub cluster_id: &'a str,
    /// Whether this coordinator is the cluster's only member, which allows it to choose the store.
    pub is_sole_member: bool,
    /// Whether the state references any blobs.
    pub state_references_blobs: bool,
    /// The sequence number of the blob store migration, to record in a store that this setup
    /// completes.
    pub migration_number: u64,
}

impl SharedDirSetup<'_> {
    /// Makes `files` this coordinator's blob store and records it for later starts, or returns why
    /// it cannot be used. Blobs in the data directory are copied there first, which may take a long
    /// time.
    pub fn adopt_store(&self, files: &StoreFiles) -> Result<(), SharedBlobDirError> {
        use StoreOwnership::{Incoming, Ours, Unclaimed};

        let location = files.location();
        let dir = location.to_string();
        let local = local_blob_dir(self.data_dir);
        let previous = recorded_location(self.data_dir)?;
        let is_recorded =
            previous.as_ref().is_some_and(|previous| is_same_location(previous, location));
        let has_local_blobs = local.join(PROJECTS_DIR).exists()
            && !is_same_location(&BlobLocation::Folder(local.clone()), location);

        // If an earlier migration never completed, for example for lack of free space, the blobs
        // are still local and may be migrated to a different location.
        let is_incoming = |previous: &BlobLocation| {
            let previous_files = StoreFiles::from_environment(previous);
            matches!(
                previous_files.and_then(|files| ownership(&files, self.cluster_id)),
                Ok(Incoming)
            )
        };
        let previous =
            previous.filter(|previous| is_recorded || !has_local_blobs || !is_incoming(previous));

        let store_has_blobs = || files.has_blobs().map_err(access_error(location));
        // `Incoming` means that this cluster has begun to copy blobs there, but has not finished.
        match self.ownership(files)? {
            Ours if has_local_blobs && previous.is_none() && self.is_sole_member => {
                return Err(SharedBlobDirError::BlobsInBoth {
                    local: local.display().to_string(),
                    dir,
                });
            }
            Ours => {
                if let Some(previous) =
                    previous.filter(|previous| !is_recorded && is_older(files, previous))
                {
                    return Err(SharedBlobDirError::Older { dir, previous: previous.to_string() });
                }
            }
            _ if !self.is_sole_member => return Err(SharedBlobDirError::NotShared { dir }),
            Incoming if has_local_blobs => self.copy_local_blobs_to_shared(&local, files)?,
            Unclaimed if has_local_blobs && previous.is_none() => {
                self.copy_local_blobs_to_shared(&local, files)?
            }
            Incoming if store_has_blobs()? => {
                return Err(SharedBlobDirError::Unfinished { local, dir });
            }
            marker => {
                // A coordinator that had no blobs yet has migrated none.
                let expects_blobs =
                    self.state_references_blobs || (is_recorded && marker == Unclaimed);
                if expects_blobs && !store_has_blobs()? {
                    let previous = previous.as_ref().map(ToString::to_string);
                    return Err(SharedBlobDirError::Empty { dir, previous });
                }
                if marker == Unclaimed && !is_recorded {
                    check_unused(files)?;
                }
                self.mark_as_cluster_store(files)?;
            }
        }

        if !is_recorded {
            record_location(self.data_dir, location)?;
        }
        if has_local_blobs {
            // All blobs are now in the shared store. If the rename fails, the old directory is
            // ignored from now on.
            let renamed = retired_blob_dir(self.data_dir);
            if let Err(error) = fs_err::rename(&local, &renamed) {
                tracing::warn!(%error, "failed to rename the old blob directory after copying it");
            }
        }
        Ok(())
    }

    /// Fails if this cluster was restored, has yet to take the store over, and would take it from a
    /// running coordinator without having been told to. The refusal is recorded, and holds until the
    /// store is reclaimed. May take over a minute.
    pub fn check_may_take_over(
        &self,
        location: &BlobLocation,
        may_be_release_0_2: bool,
    ) -> Result<(), SharedBlobDirError> {
        let record = RestoreRecord::load(self.data_dir)?;
        let Some(record) = record.filter(|_| self.is_sole_member) else { return Ok(()) };
        if record.mode == RestoreMode::TakeOver {
            return Ok(());
        }

        let dir = location.to_string();
        if record.refused_store.as_ref() == Some(&dir) {
            return Err(SharedBlobDirError::WasInUse { dir });
        }

        let find_use = |files: StoreFiles| {
            if files.last_writer_term()? >= record.generation {
                return Ok(None);
            }
            find_store_use(&files, may_be_release_0_2)
        };
        let evidence = StoreFiles::from_environment(location).and_then(find_use);
        match evidence.map_err(access_error(location))? {
            Some(evidence) => {
                RestoreRecord { refused_store: Some(dir.clone()), ..record }.save(self.data_dir)?;
                Err(SharedBlobDirError::InUse { dir, evidence })
            }
            None => Ok(()),
        }
    }

    /// Like [`Self::adopt_store`] for a coordinator that only reads the store. Changes nothing in it.
    pub fn adopt_for_reading(&self, files: &StoreFiles) -> Result<(), SharedBlobDirError> {
        let location = files.location();
        self.ownership(files)?;
        if self.state_references_blobs && !files.has_blobs().map_err(access_error(location))? {
            return Err(SharedBlobDirError::Empty { dir: location.to_string(), previous: None });
        }
        Ok(record_location(self.data_dir, location)?)
    }

    /// Checks that the coordinator can use its local blob directory `local`: it must contain blobs if
    /// the state references any.
    pub fn check_local_blob_dir(&self, local: &Path) -> Result<(), SharedBlobDirError> {
        if self.state_references_blobs && !local.join(PROJECTS_DIR).exists() {
            return Err(SharedBlobDirError::Empty {
                dir: local.display().to_string(),
                previous: None,
            });
        }
        Ok(())
    }

    /// Copies the coordinator's local blobs to `to`. An interrupted copy resumes at the next start.
    fn copy_local_blobs_to_shared(
        &self,
        local: &Path,
        to: &StoreFiles,
    ) -> Result<(), SharedBlobDirError> {
        tracing::info!(from = %local.display(), to = %to.location(), "copying blobs");
        let from = StoreFiles::folder(local);
        self.claim_migration_target(from.location(), to)?;
        record_location(self.data_dir, to.location())?;

        let copy = StoreCopy { from: &from, to, is_source_in_use: false };
        let should_continue = |_| true;
        copy.run(should_continue).map_err(|source| SharedBlobDirError::Copy {
            local: local.to_owned(),
            dir: to.location().to_string(),
            source: Box::new(source),
        })?;
        self.mark_as_cluster_store(to)
    }

    /// Reads the store's markers. Fails if it belongs to another cluster.
    fn ownership(&self, files: &StoreFiles) -> Result<StoreOwnership, SharedBlobDirError> {
        match ownership(files, self.cluster_id).map_err(access_error(files.location()))? {
            StoreOwnership::Other(owner) => Err(SharedBlobDirError::OtherCluster {
                dir: files.location().to_string(),
                owner,
                cluster_id: self.cluster_id.to_owned(),
            }),
            ownership => Ok(ownership),
        }
    }

    /// Marks `to` as the target of a migration from `from`. It must not contain blobs yet.
    pub fn claim_migration_target(
        &self,
        from: &BlobLocation,
        to: &StoreFiles,
    ) -> Result<(), SharedBlobDirError> {
        let location = to.location();
        match self.ownership(to)? {
            StoreOwnership::Incoming => Ok(()),
            StoreOwnership::Unclaimed if !to.has_blobs().map_err(access_error(location))? => {
                check_unused(to)?;
                mark_incoming(to, self.cluster_id).map_err(access_error(location))
            }
            _ => Err(SharedBlobDirError::BlobsInBoth {
                local: from.to_string(),
                dir: location.to_string(),
            }),
        }
    }

    /// Checks that `files` is the store that another coordinator has
    /// [claimed](Self::claim_migration_target).
    pub fn check_claimed(&self, files: &StoreFiles) -> Result<(), SharedBlobDirError> {
        match self.ownership(files)? {
            StoreOwnership::Incoming | StoreOwnership::Ours => Ok(()),
            _ => Err(SharedBlobDirError::NotShared { dir: files.location().to_string() }),
        }
    }

    /// Completes a migration by marking `files` as the cluster's blob store.
    pub fn mark_as_cluster_store(&self, files: &StoreFiles) -> Result<(), SharedBlobDirError> {
        mark_owned(files, self.cluster_id, self.migration_number)
            .map_err(access_error(files.location()))
    }
}

/// Returns the path to which a coordinator's local blobs are renamed after a migration. They are no
/// longer needed.
pub fn retired_blob_dir(data_dir: &Path) -> PathBuf {
    local_blob_dir(data_dir).with_extension("moved")
}

/// Returns whether `previous` was written to after `files` was copied from it, going by the Raft
/// terms of their last writers. An unreadable store counts as having nothing newer.
fn is_older(files: &StoreFiles, previous: &BlobLocation) -> bool {
    let previous_term =
        StoreFiles::from_environment(previous).and_then(|previous| previous.last_writer_term());
    matches!((files.last_writer_term(), previous_term), (Ok(term), Ok(previous_term)) if previous_term > term)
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
            let sharer = SharedDirSetup {
                data_dir: &home,
                cluster_id: "G1",
                is_sole_member: is_alone,
                state_references_blobs: has_blobs,
                migration_number: 0,
            };
            sharer.adopt_store(&files(&self.at(name)))
        }

        /// Writes to the directory as the leader of `term`.
        fn write(&self, name: &str, term: u64) {
            let store = BlobStore::open_shared(self.at(name), 1).expect("a store");
            store.take_over_writing(term).expect("takes over");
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
        assert!(matches!(refused, SharedBlobDirError::OtherCluster { .. }), "{refused}");
    }

    #[test]
    fn local_blobs_migrate_to_shared_directory_and_setting_persists() {
        let hosts = SharedDirFixture::new();
        let (home, project) = (hosts.at("home"), ProjectName::default_project());
        let local_store = BlobStore::open(local_blob_dir(&home)).expect("a store");
        let id = local_store.put_blob(&project, "from before").expect("written");
        drop(local_store);
        hosts.write("others", 1);
        let refused = hosts.settle("others", true, true).expect_err("there are blobs");
        assert!(matches!(refused, SharedBlobDirError::BlobsInBoth { .. }), "{refused}");
        assert_eq!(recorded_location(&home).expect("read"), None, "nothing is changed");

        // The migration is interrupted and resumes at the next start.
        let shared = hosts.at("shared");
        SharedDirSetup {
            data_dir: &home,
            cluster_id: "G1",
            is_sole_member: true,
            state_references_blobs: true,
            migration_number: 0,
        }
        .claim_migration_target(&at(&local_blob_dir(&home)), &files(&shared))
        .expect("it is empty");
        for _ in 0..2 {
            hosts.settle("shared", true, true).expect("it is copied, or was");
            assert_eq!(recorded_location(&home).expect("read"), Some(at(&shared)));
            assert!(!local_blob_dir(&home).exists() && retired_blob_dir(&home).exists());
        }
        let store = BlobStore::open_shared(&shared, 1).expect("a store");
        store.take_over_writing(1).expect("takes over");
        store.get_blob(&project, &id).expect("it came along");
    }

    #[test]
    fn blob_migration_works_for_coordinator_without_blobs() {
        let hosts = SharedDirFixture::new();
        let (home, shared) = (hosts.at("home"), hosts.at("shared"));
        drop(BlobStore::open(local_blob_dir(&home)).expect("a store"));
        // What the coordinator does as it restarts.
        let sharer = SharedDirSetup {
            data_dir: &home,
            cluster_id: "G1",
            is_sole_member: true,
            state_references_blobs: false,
            migration_number: 0,
        };
        sharer
            .claim_migration_target(&at(&local_blob_dir(&home)), &files(&shared))
            .expect("it is empty");
        record_location(&home, &at(&shared)).expect("written");
        for _ in 0..2 {
            sharer.adopt_store(&files(&shared)).expect("nothing is missing");
            assert!(shared.join("group").exists() && !shared.join(INCOMING_DIR).exists());
        }
    }

    #[test]
    fn failed_blob_migration_can_be_redirected_to_another_directory() {
        let hosts = SharedDirFixture::new();
        let (home, small, large) = (hosts.at("home"), hosts.at("small"), hosts.at("large"));
        let local_store = BlobStore::open(local_blob_dir(&home)).expect("a store");
        local_store.put_blob(&ProjectName::default_project(), "from before").expect("written");
        drop(local_store);
        // Simulate a start that failed to copy the blobs.
        let sharer = SharedDirSetup {
            data_dir: &home,
            cluster_id: "G1",
            is_sole_member: true,
            state_references_blobs: true,
            migration_number: 0,
        };
        sharer
            .claim_migration_target(&at(&local_blob_dir(&home)), &files(&small))
            .expect("it is empty");
        record_location(&home, &at(&small)).expect("written");
        sharer.adopt_store(&files(&large)).expect("they are copied");
        assert_eq!(recorded_location(&home).expect("read"), Some(at(&large)));
        assert!(large.join(PROJECTS_DIR).exists() && !local_blob_dir(&home).exists());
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
            data_dir: &home,
            cluster_id: "G1",
            is_sole_member: false,
            state_references_blobs: true,
            migration_number: 2,
        };
        sharer.check_claimed(&target).expect_err("this host sees another directory");
        sharer.claim_migration_target(&at(&hosts.at("old")), &target).expect("it is empty");
        sharer.check_claimed(&target).expect("it sees the claim");
        hosts.write("target", 1);
        for is_alone in [true, false] {
            hosts.settle("target", is_alone, true).expect_err("the copy may be incomplete");
        }
        sharer.mark_as_cluster_store(&target).expect("marked");
        sharer.adopt_store(&target).expect("it is complete");
        assert_eq!(crate::store_marker::read_migration_number(&target).expect("read"), 2);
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
