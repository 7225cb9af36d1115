//! Finds the offline runs that W&B wrote into a workspace. Each is a directory
//! `wandb/offline-run-*`, wherever `$WANDB_DIR` or the script put it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use runyard_blobs::RelPath;
use runyard_blobs::files::RootDir;
use runyard_proto::agent::WorkerSpec;

use crate::worker::file_walk::{WalkEntry, walk};
use crate::worker::input_plan::destination_of;

/// The most entries of one directory tree that a search visits.
pub(super) const ENTRIES_MAX: usize = 100_000;
const WORK_DIR: &str = "work";
/// The other directories of a workspace at which `$WANDB_DIR` may point.
const OTHER_DIRS: [&str; 3] = ["tmp", "home", "run/checkpoint"];
/// Directories of tools, which can be large and hold no runs.
const SKIPPED: [&str; 4] = [".git", "__pycache__", "node_modules", "site-packages"];

/// A search for the runs of one worker.
#[derive(Debug)]
pub(super) struct Search<'a> {
    pub(super) spec: &'a WorkerSpec,
    /// Whether the worker's outputs are stored, with any runs that are inside them.
    pub(super) has_succeeded: bool,
    pub(super) entries_max: usize,
    /// Paths in the working directory at and below which the worker has changed nothing.
    pub(super) intact_code: Option<&'a BTreeSet<String>>,
}

impl Search<'_> {
    /// Returns the runs in `workspace` that were made after the Unix time `started_ms`, and whether
    /// the search ended at its limit.
    pub(super) fn run(
        &self,
        workspace: &Path,
        started_ms: impl Fn() -> u64,
    ) -> (Vec<RelPath>, bool) {
        let Ok(root) = RootDir::open(workspace) else { return (Vec::new(), false) };
        let spec = self.spec;
        let moves_runs = spec.env.contains_key("WANDB_DIR") || spec.command.contains("WANDB_DIR");
        let starts = std::iter::once(WORK_DIR).chain(OTHER_DIRS.into_iter().filter(|_| moves_runs));
        let skipped_paths = self.skipped_paths();
        let is_new = |found: &WalkEntry| {
            let modified = found.entry.metadata().and_then(|metadata| metadata.modified());
            modified.is_ok_and(|at| at >= UNIX_EPOCH + Duration::from_millis(started_ms() + 1))
        };

        let (mut runs, mut is_truncated) = (Vec::new(), false);
        let starts = starts.filter_map(|start| RelPath::parse(start).ok());
        for start in starts.filter(|start| !skipped_paths.contains(start)) {
            let gaps = walk(&root, &start, self.entries_max, |found| {
                if !found.is_dir || self.is_intact(&found.path) {
                    return false;
                }
                let (parent, name) = found.path.parent_and_name().unwrap_or_default();
                if SKIPPED.contains(&name) || skipped_paths.contains(&found.path) {
                    return false;
                }

                let is_run = name.starts_with("offline-run-")
                    && matches!(parent.components().last(), Some("wandb" | ".wandb"));
                runs.extend((is_run && is_new(found)).then(|| found.path.clone()));
                !is_run
            });
            is_truncated |= gaps.is_truncated;
        }
        runs.sort();
        (runs, is_truncated)
    }

    fn is_intact(&self, path: &RelPath) -> bool {
        let (Some(intact), Some((WORK_DIR, inner))) =
            (self.intact_code, path.as_str().split_once('/'))
        else {
            return false;
        };
        intact.contains(inner)
    }

    /// Returns the paths of the inputs, and of the outputs that are stored whole.
    fn skipped_paths(&self) -> Vec<RelPath> {
        let inputs = self.spec.inputs.iter().filter_map(|input| destination_of(input).ok());
        let inputs = inputs.filter(|path| !path.is_empty()).map(|path| path.to_string());
        let outputs = self.spec.outputs.iter().filter(|output| {
            self.has_succeeded && self.spec.collect_outputs && output.exclude.is_empty()
        });
        let paths = inputs.chain(outputs.map(|output| output.path.clone()));
        paths.filter_map(|path| RelPath::parse(&format!("{WORK_DIR}/{path}")).ok()).collect()
    }
}
