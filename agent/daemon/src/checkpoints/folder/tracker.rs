//! Follows a checkpoint directory from scan to scan, and plans its snapshots. No I/O and no clock.
//!
//! A snapshot has the newest complete version of each group: of each step directory, such as
//! `checkpoint-500`, and of the remaining files, whose directory is given as `""`. Where a save is
//! in progress, it keeps what the previous snapshot had.
//!
//! A path's shape has `#` for its step numbers, so it is the same in successive saves. A save's
//! pattern lists the shapes and sizes of its files.

use std::collections::{BTreeMap, BTreeSet};

use super::contents::snapshot_contents;
use super::cycle::{FileWrite, SaveCycle};
use super::manifest::{FileVersion, FolderManifest, SavePattern};
use super::names::{self, FileRole, is_within, parent, step_group_of};
use super::scan::{FolderScan, ScannedEntry};
use super::state_rules::StateRules;
use super::verdict::{PendingSave, WriterState};

/// How long after a save a link may be without its target before it counts as removed.
const RELINK_MS: u64 = 5_000;
/// The step of a part without training state. Scans skip hidden names, so no save has it.
pub(super) const OUTPUTS_STEP: &str = ".outputs";

/// A worker's position in its gang.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GangPosition {
    Alone,
    First,
    Secondary,
    /// A secondary worker under `from: first`, whose training state is not saved.
    OutputsOnly,
}

/// A consistent state of the directory that has a new checkpoint.
#[derive(Debug, Clone)]
pub(super) struct FolderSnapshot {
    /// The name of the newest checkpoint.
    pub(super) step: String,
    /// When that checkpoint was written, in Unix ms.
    pub(super) saved_ms: u64,
    pub(super) manifest: FolderManifest,
    /// The files that differ from the previous snapshot.
    pub(super) changed: BTreeMap<String, FileRole>,
}

/// A save that is not complete yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IncompleteSave {
    pub(super) name: String,
    pub(super) reason: String,
    /// When it was last written to, in Unix ms.
    pub(super) written_ms: u64,
}

/// What to do after a scan.
#[derive(Debug, Default)]
pub(super) struct SnapshotPlan {
    pub(super) snapshot: Option<FolderSnapshot>,
    /// The newest save that is not complete.
    pub(super) incomplete: Option<IncompleteSave>,
}

type ChangedFiles<'a> = Vec<(&'a str, &'a ScannedEntry)>;

/// The history of one worker's checkpoint directory.
#[derive(Debug)]
pub(super) struct FolderTracker {
    position: GangPosition,
    /// The last snapshot that was saved or restored.
    saved: FolderManifest,
    /// Divides the writes outside step directories into saves.
    cycle: SaveCycle,
    /// The last complete version seen of each file.
    seen: BTreeMap<String, FileVersion>,
    /// Files that were written more than once.
    rewritten: BTreeSet<String>,
    /// For each open file that does not hold weights, how many saves began while it was open.
    open_for_saves: BTreeMap<String, u32>,
    /// The entries of the last scan. Only kept in a gang.
    present: BTreeSet<String>,
    /// When each removed entry was found missing, in Unix ms. Only kept in a gang.
    removed: BTreeMap<String, u64>,
    has_written_state: bool,
}

impl FolderTracker {
    pub(super) fn new(saved: FolderManifest, position: GangPosition) -> Self {
        Self {
            position,
            cycle: SaveCycle::with_previous(saved.patterns.get("").cloned().unwrap_or_default()),
            seen: saved.files.clone(),
            rewritten: BTreeSet::new(),
            open_for_saves: BTreeMap::new(),
            present: saved.files.keys().chain(&saved.dirs).cloned().collect(),
            removed: saved.removed.clone(),
            has_written_state: false,
            saved,
        }
    }

    pub(super) fn saved_manifest(&self) -> &FolderManifest {
        &self.saved
    }

    /// Records that a snapshot is in the store.
    pub(super) fn commit(&mut self, manifest: FolderManifest) {
        self.saved = manifest;
    }

    /// Returns whether the stage has begun to write any training state.
    pub(super) fn has_written_state(&self) -> bool {
        self.has_written_state && self.position != GangPosition::OutputsOnly
    }

    /// Returns the shortest recent time between saves outside step directories; 0 if unknown.
    pub(super) fn save_interval_ms(&self, now_ms: u64) -> u64 {
        self.cycle.interval_ms(now_ms)
    }

    /// Learns from a scan. It must see every scan, also those made during an upload.
    pub(super) fn observe(&mut self, scan: &FolderScan) {
        let rules = StateRules::from_scan(scan);
        let mut changed_files: ChangedFiles<'_> = differing_files(scan, &self.seen).collect();
        changed_files.sort_by_key(|(_, entry)| (entry.written_ms, entry.version.modified_ns));
        self.open_for_saves
            .retain(|path, _| scan.files.get(path).is_some_and(|entry| entry.is_open));

        for (path, entry) in changed_files {
            let is_state = rules.is_training_state(path, entry);
            self.has_written_state |= is_state;
            if entry.is_partial() {
                if entry.is_open && entry.role == FileRole::Data && !self.seen.contains_key(path) {
                    self.open_for_saves.entry(path.to_owned()).or_default();
                }
                continue;
            }

            if self.seen.insert(path.to_owned(), entry.version).is_some() {
                self.rewritten.insert(path.to_owned());
            }
            // A model that every save writes belongs to it, although it makes no checkpoint alone.
            let belongs_to_save =
                is_state || entry.role == FileRole::Data || names::is_model_file(path);
            if belongs_to_save && step_group_of(path).is_empty() && !names::is_best_model(path) {
                let write = FileWrite {
                    shape: names::path_shape(path),
                    size: entry.version.size,
                    at_ms: entry.written_ms,
                    is_state,
                };
                let begins_new_save = self.cycle.record(write);
                if begins_new_save {
                    self.open_for_saves.values_mut().for_each(|saves| *saves += 1);
                }
            }
        }

        self.seen.retain(|path, _| scan.files.contains_key(path));
        self.rewritten.retain(|path| scan.files.contains_key(path));

        if self.position != GangPosition::Alone {
            let entries = scan.files.keys().chain(scan.dirs.keys()).chain(scan.links.keys());
            let current: BTreeSet<String> = entries.cloned().collect();
            let parent_exists =
                |path: &&String| parent(path).is_empty() || current.contains(parent(path));
            let vanished = self.present.difference(&current).filter(parent_exists);
            self.removed.extend(vanished.map(|path| (path.clone(), scan.at_ms)));
            self.removed.retain(|path, _| !current.contains(path));
            self.present = current;
        }
    }

    /// Plans a snapshot if a scan shows a new complete checkpoint.
    pub(super) fn plan(&self, scan: &FolderScan, writer: WriterState) -> SnapshotPlan {
        let rules = StateRules::from_scan(scan);
        let mut plan = SnapshotPlan::default();
        let mut patterns = self.saved.patterns.clone();
        // The groups that stay as they were saved, and the newest checkpoint with its time.
        let mut frozen_groups = BTreeSet::new();
        let mut newest: Option<(&str, u64)> = None;

        for (dir, changed) in self.changed_groups(scan) {
            let state = changed.iter().filter(|(path, entry)| rules.is_training_state(path, entry));
            let Some((file, last)) = state.max_by_key(|(_, entry)| entry.written_ms).copied()
            else {
                continue;
            };

            let name = if dir.is_empty() { file } else { dir };
            let save = self.pending_save(scan, dir, changed, last.written_ms, &patterns);
            let is_in_step_dir = newest.is_some_and(|(name, _)| scan.dirs.contains_key(name));
            let checked = match save.check_complete(scan, writer) {
                // The leader pairs a gang's parts by name, so each step needs its own snapshot.
                Ok(()) if self.position == GangPosition::Secondary && is_in_step_dir => {
                    Err("an earlier checkpoint is being uploaded".to_owned())
                }
                Ok(()) if dir.is_empty() => self.check_links(scan, writer, last.written_ms),
                checked => checked,
            };

            if let Err(reason) = checked {
                frozen_groups.insert(dir);
                if plan.incomplete.as_ref().is_none_or(|other| other.written_ms <= last.written_ms)
                {
                    plan.incomplete = Some(IncompleteSave {
                        name: name.to_owned(),
                        reason,
                        written_ms: last.written_ms,
                    });
                }
                continue;
            }

            patterns.insert(names::path_shape(dir), save.written);
            newest = Some((name, newest.map_or(0, |(_, ms)| ms).max(last.written_ms)));
        }

        plan.snapshot = newest.map(|(name, saved_ms)| {
            let mut manifest = snapshot_contents(
                &self.saved,
                &self.removed,
                scan,
                writer,
                &frozen_groups,
                name,
                saved_ms,
            );
            manifest.patterns = patterns;
            self.snapshot(scan, self.step_name(name, saved_ms), saved_ms, manifest)
        });
        plan
    }

    /// Plans the part of a worker that writes no training state, for the checkpoints up to `due_ms`.
    pub(super) fn plan_outputs_part(
        &self,
        scan: &FolderScan,
        writer: WriterState,
        due_ms: u64,
    ) -> FolderSnapshot {
        let (saved, none) = (&self.saved, BTreeSet::new());
        let omits_state = self.position == GangPosition::OutputsOnly;
        // If no save can follow, a step directory counts however new it is.
        let until_ms = if omits_state { u64::MAX } else { scan.at_ms };
        let mut manifest =
            snapshot_contents(saved, &self.removed, scan, writer, &none, "", until_ms);
        manifest.omits_state = omits_state;
        manifest.shared_shapes.clone_from(&saved.shared_shapes);
        self.snapshot(scan, OUTPUTS_STEP.to_owned(), due_ms, manifest)
    }

    fn snapshot(
        &self,
        scan: &FolderScan,
        step: String,
        saved_ms: u64,
        manifest: FolderManifest,
    ) -> FolderSnapshot {
        let changed = manifest.files.iter().filter_map(|(path, version)| {
            let entry = scan.files.get(path)?;
            (self.saved.files.get(path) != Some(version)).then(|| (path.clone(), entry.role))
        });
        let changed = changed.collect();
        FolderSnapshot { step, saved_ms, manifest, changed }
    }

    /// Groups the changed files by step directory, in order. Files outside any come first.
    fn changed_groups<'a>(&self, scan: &'a FolderScan) -> Vec<(&'a str, ChangedFiles<'a>)> {
        if self.position == GangPosition::OutputsOnly {
            return Vec::new();
        }
        let mut groups: BTreeMap<&str, ChangedFiles<'_>> = BTreeMap::new();
        for (path, entry) in differing_files(scan, &self.saved.files) {
            let dir = step_group_of(path);
            // A file that stays open from one save to the next is not a part of either.
            let is_stream = self.open_for_saves.get(path).is_some_and(|saves| *saves > 0);
            if !dir.is_empty() || !(is_stream || entry.role == FileRole::Auxiliary) {
                groups.entry(dir).or_default().push((path, entry));
            }
        }

        let mut groups: Vec<_> = groups.into_iter().collect();
        groups.sort_by_cached_key(|(dir, _)| names::numbers_in(dir));
        groups
    }

    fn pending_save<'a>(
        &self,
        scan: &FolderScan,
        dir: &'a str,
        changed: ChangedFiles<'a>,
        written_ms: u64,
        patterns: &BTreeMap<String, SavePattern>,
    ) -> PendingSave<'a> {
        let shape = names::path_shape(dir);
        let (written, expected) = if dir.is_empty() {
            (self.cycle.current_pattern(), self.cycle.previous_pattern().clone())
        } else {
            // Files that are added to a saved directory complete it. If any is overwritten, the
            // directory is being saved again.
            let is_overwritten =
                changed.iter().any(|(path, _)| self.saved.files.contains_key(*path));
            let files = scan.files.iter().filter(|(path, entry)| {
                is_within(path, dir)
                    && matches!(entry.role, FileRole::Weights | FileRole::Data)
                    && !(is_overwritten && self.saved.files.get(*path) == Some(&entry.version))
            });
            let written = files.map(|(path, entry)| (names::path_shape(path), entry.version.size));
            let mut expected = patterns.get(&shape).cloned().unwrap_or_default();
            expected.retain(|(path, _)| {
                !(is_overwritten && names::is_best_model(names::file_name(path)))
            });
            (written.collect(), expected)
        };

        let is_later = |(other, modified_ms): (&String, &u64)| {
            *modified_ms >= written_ms
                && names::path_shape(other) == shape
                && names::numbers_in(other) > names::numbers_in(dir)
        };
        let is_superseded = !dir.is_empty() && scan.dirs.iter().any(is_later);
        let is_secondary = self.position == GangPosition::Secondary;
        PendingSave { dir, changed, written, expected, written_ms, is_superseded, is_secondary }
    }

    /// Fails if a link such as `last.ckpt` has lost its target and is about to be replaced.
    fn check_links(
        &self,
        scan: &FolderScan,
        writer: WriterState,
        written_ms: u64,
    ) -> Result<(), String> {
        let is_recent = match writer {
            WriterState::Running => scan.at_ms.saturating_sub(written_ms) < RELINK_MS,
            WriterState::Finished => false,
            WriterState::Interrupted => true,
        };

        let is_broken = |path: &&String| !matches!(scan.links.get(*path), Some(Some(_)));
        if is_recent && let Some(path) = self.saved.links.keys().find(is_broken) {
            return Err(format!("the link `{path}` has no target"));
        }
        Ok(())
    }

    /// Names a checkpoint after its newest entry. In a gang, equal names mean the same step, so a
    /// name that does not identify one gets the time appended.
    fn step_name(&self, path: &str, saved_ms: u64) -> String {
        let name = names::file_name(path);
        let is_reused = self.saved.dirs.contains(path)
            || self.rewritten.contains(path)
            || !names::path_shape(name).contains('#');
        if self.position != GangPosition::Alone && is_reused {
            format!("{}@{saved_ms}", name.chars().take(50).collect::<String>())
        } else {
            name.to_owned()
        }
    }
}

/// Iterates over the scanned files, other than logs, whose versions differ from `baseline`.
fn differing_files<'a, 'k>(
    scan: &'a FolderScan,
    baseline: &'k BTreeMap<String, FileVersion>,
) -> impl Iterator<Item = (&'a str, &'a ScannedEntry)> + use<'a, 'k> {
    let files = scan.files.iter().map(|(path, entry)| (path.as_str(), entry));
    files.filter(move |(path, entry)| {
        entry.role != FileRole::Log && baseline.get(*path) != Some(&entry.version)
    })
}

#[cfg(test)]
mod tests;
