//! What the kept backups reference, reduced so that their states need not stay in memory.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use runyard_state::entity::Archive;
use runyard_state::{BlobShape, RetentionRules, State};
use runyard_types::{Digest, ProjectName, TimestampMs};

/// One project's references from all kept backups.
#[derive(Debug, Default)]
pub(super) struct ProjectBackups {
    /// The references of their states, each with the time and name of the newest backup that has it.
    pub(super) roots: HashMap<(Digest, BlobShape), (TimestampMs, Arc<str>)>,
    /// Their archives, newest first.
    pub(super) archives: Vec<BackupArchive>,
}

/// A project's archive as a backup has it, with the rules that applied to it then.
#[derive(Debug)]
pub(super) struct BackupArchive {
    saved_at: TimestampMs,
    pub(super) file: Arc<str>,
    pub(super) archive: Arc<Archive>,
    pub(super) rules: RetentionRules,
}

/// The references of the kept backups, by project.
#[derive(Debug, Default)]
pub(super) struct KeptBackups(pub(super) BTreeMap<ProjectName, ProjectBackups>);

impl KeptBackups {
    /// Adds what a restore of `state` needs. That is judged by its own retention, because data that
    /// has expired since would be missing from the restored cluster.
    pub(super) fn add(&mut self, file: &str, state: &State) {
        let saved_at = state.clock.wall;
        let file = Arc::<str>::from(file);

        for project in state.projects_with_blobs() {
            let backups = self.0.entry(project.clone()).or_default();
            let rules = RetentionRules::new(state, project);
            state.for_each_project_blob_ref(&rules, &mut |reference| {
                let key = (reference.digest, reference.shape);
                if !reference.is_expired()
                    && backups.roots.get(&key).is_none_or(|(newest, _)| *newest < saved_at)
                {
                    backups.roots.insert(key, (saved_at, Arc::clone(&file)));
                }
            });

            if let Some(archive) = state.archives.get(project).cloned() {
                let position =
                    backups.archives.partition_point(|existing| existing.saved_at > saved_at);
                backups.archives.insert(
                    position,
                    BackupArchive { saved_at, file: Arc::clone(&file), archive, rules },
                );
            }
        }
    }
}
