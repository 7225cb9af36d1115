//! Lists a project's garbage collection roots from all their sources.

use std::collections::HashSet;

use runyard_backup::BackupError;
use runyard_blobs::{BlobStore, StoreError};
use runyard_history::archive::format::ArchiveError;
use runyard_history::archive::scan::{ArchiveScanner, ArchivedWork};
use runyard_proto::PROGRAMS_PROJECT;
use runyard_state::entity::{Archive, RetainedData};
use runyard_state::{BlobLifetime, BlobRef, BlobShape, RetentionRules, State, StorageKind};
use runyard_types::{Digest, ProjectName, RunName, TimestampMs};

use super::backups::{BackupArchive, KeptBackups};
use super::root::{RootKeeper, StorageRoot};

/// Why the roots are incomplete. Nothing may be deleted then.
#[derive(Debug, thiserror::Error)]
pub enum RootsError {
    #[error("failed to read the kept backups")]
    Backups(#[source] Box<BackupError>),
    #[error("failed to read the archived runs")]
    Archive(#[from] ArchiveError),
    #[error("failed to read the stage cache")]
    Cache(#[from] StoreError),
}

/// A state together with the backups that were kept when it was read. All methods block.
#[derive(Debug)]
pub struct RootSources<'a> {
    state: &'a State,
    store: &'a BlobStore,
    pub(super) backups: KeptBackups,
}

impl<'a> RootSources<'a> {
    /// Reads the kept backups.
    pub fn load(state: &'a State, store: &'a BlobStore) -> Result<Self, RootsError> {
        let mut backups = KeptBackups::default();
        runyard_backup::for_each_retained_state(store, |file, backup_state| {
            backups.add(file, backup_state)
        })
        .map_err(|error| RootsError::Backups(Box::new(error)))?;
        Ok(Self { state, store, backups })
    }

    /// Visits the roots of `project`. A root is visited once for each [`RootKeeper`] that keeps it.
    ///
    /// # Errors
    /// Fails if a root may have been left out.
    pub fn visit_roots(
        &self,
        project: &ProjectName,
        visit: &mut dyn FnMut(StorageRoot<'_>),
    ) -> Result<(), RootsError> {
        self.visit_roots_and_archived_work(project, visit, &mut |_| ())
    }

    /// Like [`Self::visit_roots`]. Also passes the archive's work to `on_archived`, before the roots of
    /// that work and of the stage cache.
    pub fn visit_roots_and_archived_work(
        &self,
        project: &ProjectName,
        visit: &mut dyn FnMut(StorageRoot<'_>),
        on_archived: &mut dyn FnMut(&ArchivedWork),
    ) -> Result<(), RootsError> {
        let rules = RetentionRules::new(self.state, project);
        self.state.for_each_project_blob_ref(&rules, &mut |reference| {
            if !reference.is_expired() {
                visit(reference.into());
            }
        });
        self.visit_agent_binaries(project, visit);

        let backups = self.backups.0.get(project);
        for ((digest, shape), (_, file)) in backups.iter().flat_map(|backups| &backups.roots) {
            visit(StorageRoot::of_backup(*digest, *shape, file));
        }
        let archives = backups.map_or(&[][..], |backups| &backups.archives);
        let archived = self.visit_archives(&rules, archives, visit, on_archived);
        self.visit_cache_entries(&rules, visit).and(archived)
    }

    fn visit_agent_binaries(&self, project: &ProjectName, visit: &mut dyn FnMut(StorageRoot<'_>)) {
        // Agent binaries are stored under this reserved project.
        if project.as_str() != PROGRAMS_PROJECT {
            return;
        }
        let Some(upgrade) = &self.state.upgrade else { return };

        for binary in upgrade.binaries.values() {
            visit(StorageRoot {
                digest: binary.root,
                shape: BlobShape::Tree,
                kind: StorageKind::Binaries,
                keeper: RootKeeper::AgentUpgrade(&upgrade.version),
                is_required: true,
            });
        }
    }

    fn visit_cache_entries(
        &self,
        rules: &RetentionRules,
        visit: &mut dyn FnMut(StorageRoot<'_>),
    ) -> Result<(), RootsError> {
        let project = rules.project();
        for entry in runyard_stage_cache::entries(self.store, project)? {
            let lifetime =
                rules.lifetime(RetainedData::Cache, Some(TimestampMs(entry.last_used_ms())));
            // Deleting a run frees its outputs, even if cache entries never expire.
            let run =
                entry.attempt.split_once('/').and_then(|(run, _)| run.parse::<RunName>().ok());
            if matches!(lifetime, BlobLifetime::Expired(_))
                || run.is_some_and(|run| self.state.is_deleted(project, &run))
            {
                continue;
            }

            // Selected rows expire at their own time. The entry hits while a run keeps them.
            if entry.result.selected_rows().is_some() {
                continue;
            }

            // A lookup compares the snapshot that made a result with its own.
            let code = entry.code.as_ref().filter(|_| entry.result.reads.is_some());
            let outputs = entry.result.trees().map(|output| output.root);
            for digest in outputs.chain(code.and_then(|code| code.snapshot)) {
                visit(StorageRoot {
                    digest,
                    shape: BlobShape::Tree,
                    kind: StorageKind::Cache,
                    keeper: RootKeeper::CacheEntry { attempt: &entry.attempt, lifetime },
                    // A cache entry may name data that is gone.
                    is_required: false,
                });
            }
        }
        Ok(())
    }

    /// Visits the roots in the archive, and in the older versions of it that backups have. They share
    /// most segments, so each record is read once and checked against every version's retention rules.
    fn visit_archives(
        &self,
        rules: &RetentionRules,
        backups: &[BackupArchive],
        visit: &mut dyn FnMut(StorageRoot<'_>),
        on_archived: &mut dyn FnMut(&ArchivedWork),
    ) -> Result<(), RootsError> {
        let mut scanner = ArchiveScanner::new(self.store, rules.project());
        if let Some(archive) = self.state.archives.get(rules.project()) {
            scanner.scan(archive, &mut |work| {
                on_archived(&work);
                let mut visited = HashSet::new();
                visit_work(&work, archive, rules, &mut |reference| {
                    visited.insert((reference.digest, reference.shape));
                    visit(reference.into());
                });
                visit_for_backups(&work, backups, visited, visit);
            })?;
        }

        for backup in backups {
            let result = scanner.scan(&backup.archive, &mut |work| {
                visit_for_backups(&work, backups, HashSet::new(), visit);
            });
            match result {
                // A restore could not read that part either.
                Err(error) if error.is_damage() => {
                    tracing::warn!(backup = %backup.file, %error, "part of a backup's archive is gone");
                }
                other => other?,
            }
        }
        Ok(())
    }
}

/// Visits what only backups keep of `work`. `visited` has the roots that were already visited.
fn visit_for_backups(
    work: &ArchivedWork,
    backups: &[BackupArchive],
    mut visited: HashSet<(Digest, BlobShape)>,
    visit: &mut dyn FnMut(StorageRoot<'_>),
) {
    for backup in backups {
        visit_work(work, &backup.archive, &backup.rules, &mut |reference| {
            if visited.insert((reference.digest, reference.shape)) {
                visit(StorageRoot::of_backup(reference.digest, reference.shape, &backup.file));
            }
        });
    }
}

/// Visits the unexpired references of `work`, unless it is a run that `archive` does not have.
fn visit_work(
    work: &ArchivedWork,
    archive: &Archive,
    rules: &RetentionRules,
    visit: &mut dyn FnMut(BlobRef<'_>),
) {
    let mut visit_unexpired = |reference: BlobRef<'_>| {
        if !reference.is_expired() {
            visit(reference);
        }
    };

    match work {
        ArchivedWork::Run(run, tasks) if archive.has(&run.name) => {
            rules.visit_run(run, tasks.iter().map(|task| &**task), &mut visit_unexpired);
        }
        ArchivedWork::Run(..) => {}
        ArchivedWork::Replica(task) => rules.visit_replica(task, &mut visit_unexpired),
    }
}
