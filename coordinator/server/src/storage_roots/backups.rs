//! What the kept backups reference, reduced so that their states need not stay in memory.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use runyard_state::entity::Archive;
use runyard_state::{BlobKind, RetentionRules, State};
use runyard_types::{Digest, ProjectName, TimestampMs};

/// One project's references from all kept backups.
#[derive(Debug, Default)]
pub(super) struct ProjectBackups {
    /// The references of their states, each with the time and name of the newest backup that has it.
    pub(super) roots: HashMap<(Digest, BlobKind), (TimestampMs, Arc<str>)>,
    /// Their archives, newest first.
    pub(super) archives: Vec<BackupArchive>,
}

/// A project's archive as a backup has it, with the rules that applied to it then.
#[derive(Debug)]
pub(super) struct BackupArchive {
    saved: TimestampMs,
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
        let (saved, file) = (state.clock.wall, Arc::<str>::from(file));
        for project in state.projects_with_blobs() {
            let own = self.0.entry(project.clone()).or_default();
            let rules = RetentionRules::new(state, project);
            state.for_each_project_blob_ref(&rules, &mut |held| {
                let key = (held.digest, held.shape);
                if !held.is_expired() && own.roots.get(&key).is_none_or(|known| known.0 < saved) {
                    own.roots.insert(key, (saved, Arc::clone(&file)));
                }
            });
            if let Some(archive) = state.archives.get(project).cloned() {
                let at = own.archives.partition_point(|known| known.saved > saved);
                own.archives
                    .insert(at, BackupArchive { saved, file: Arc::clone(&file), archive, rules });
            }
        }
    }
}
