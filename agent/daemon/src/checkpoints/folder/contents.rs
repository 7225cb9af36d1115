//! Selects the entries of a snapshot of a checkpoint directory. No I/O.
//!
//! A group is the files of one step directory, such as `checkpoint-500`, or under `""` all other
//! files. A path's shape has `#` for its step numbers, so it is the same in successive saves.

use std::collections::{BTreeMap, BTreeSet};

use super::manifest::{FolderManifest, ancestors};
use super::names::{self, FileRole, step_group_of};
use super::scan::FolderScan;
use super::state_rules::StateRules;
use super::verdict::WriterState;

/// Larger logs are not saved, because every snapshot copies them.
const LOG_BYTES_MAX: u64 = 256 << 20;
/// A step directory that lost a file more recently than this may be in the middle of its removal.
const REMOVAL_MS: u64 = 5_000;

/// Returns the manifest of the scanned directory. The `frozen_groups`, in which a save is in
/// progress, stay as in the previous snapshot `saved`. `removed` has the time at which this worker
/// removed each entry. `newest` and `saved_ms` are the path and time of the newest checkpoint.
pub(super) fn snapshot_contents<'a>(
    saved: &'a FolderManifest,
    removed: &BTreeMap<String, u64>,
    scan: &FolderScan,
    writer: WriterState,
    frozen_groups: &BTreeSet<&'a str>,
    newest: &str,
    saved_ms: u64,
) -> FolderManifest {
    let mut frozen_groups = frozen_groups.clone();
    let awaited_shapes: BTreeSet<String> =
        frozen_groups.iter().map(|dir| names::path_shape(dir)).collect();
    for path in saved.files.keys().filter(|path| !scan.files.contains_key(*path)) {
        let dir = step_group_of(path);
        let keeps_saved = match scan.dirs.get(dir) {
            Some(modified_ms) => {
                writer == WriterState::Interrupted || modified_ms + REMOVAL_MS > scan.at_ms
            }
            // Accelerate removes the old directory before it writes the new one.
            None => {
                let shape = names::path_shape(dir);
                awaited_shapes.contains(&shape) && names::path_shape(newest) != shape
            }
        };
        frozen_groups.extend(keeps_saved.then_some(dir));
    }

    let mut manifest = FolderManifest { removed: removed.clone(), ..Default::default() };
    for (path, entry) in &scan.files {
        let is_current = match entry.role {
            FileRole::Log => entry.version.size <= LOG_BYTES_MAX,
            _ => !entry.is_partial(),
        };
        let version = is_current.then_some(&entry.version).or(saved.files.get(path));
        if let Some(version) = version
            && !frozen_groups.contains(step_group_of(path))
        {
            manifest.files.insert(path.clone(), *version);
        }
    }

    // A step directory in which no training state has appeared yet has only just been begun.
    let rules = StateRules::from_scan(scan);
    let state = scan.files.iter().filter(|(path, entry)| rules.is_training_state(path, entry));
    let groups_with_state: BTreeSet<&str> = state.map(|(path, _)| step_group_of(path)).collect();
    let is_just_started = |dir: &str| {
        let is_old = scan.dirs.get(dir).is_some_and(|ms| ms + REMOVAL_MS <= saved_ms);
        !dir.is_empty() && !groups_with_state.contains(dir) && !is_old && !saved.dirs.contains(dir)
    };
    manifest.files.retain(|path, _| !is_just_started(step_group_of(path)));

    for (path, version) in
        saved.files.iter().filter(|(path, _)| frozen_groups.contains(step_group_of(path)))
    {
        manifest.files.insert(path.clone(), *version);
        for ancestor in ancestors(path) {
            manifest.removed.remove(ancestor);
        }
    }

    let dirs = scan.dirs.iter().filter(|(dir, modified_ms)| match names::step_dir(dir) {
        Some(step) => !frozen_groups.contains(step) && groups_with_state.contains(step),
        None => **modified_ms <= saved_ms,
    });
    manifest.dirs = dirs.map(|(dir, _)| dir.clone()).collect();
    manifest.normalize();

    let exists = |path: &str| manifest.files.contains_key(path) || manifest.dirs.contains(path);
    let mut links = saved.links.clone();
    links.retain(|path, _| {
        frozen_groups.contains(step_group_of(path)) || scan.links.contains_key(path)
    });
    for (path, link) in &scan.links {
        let dir = step_group_of(path);
        let is_included = dir.is_empty() || !(frozen_groups.contains(dir) || is_just_started(dir));
        if let Some(link) = link.as_ref().filter(|link| is_included && exists(&link.target)) {
            links.insert(path.clone(), link.clone());
        }
    }
    manifest.links = links;

    let is_unchanged = |path: &&String| manifest.files.get(*path) == saved.files.get(*path);
    manifest.copies = saved.copies.iter().filter(is_unchanged).cloned().collect();
    manifest.normalize();
    manifest
}
