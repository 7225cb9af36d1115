//! Selects the files of the code snapshot that a stage starts with: not those that its inputs
//! replace, and not those at the paths that it is about to write.
//!
//! The selection applies to the snapshot's listing, so the other files are never downloaded.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;

use runyard_blobs::tree::ContentRef;
use runyard_blobs::{FileEntry, RelPath, TreeListing};
use runyard_pipeline::output_path::{self, OutputMatcher};
use runyard_pipeline::{PathPatterns, PatternDialect};
use runyard_proto::agent::WorkerSpec;

use super::input_plan::PlannedInput;
use crate::fault::WorkerFailure;
use crate::stage_files::reject_symlink_in_path;
use crate::stored_pipelines;

/// Maximum number of files that a line of the log names.
const NAMED_MAX: usize = 5;
/// Files whose only purpose is to make git keep their directory.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".keep", ".gitignore"];

/// What was left out of a stage's snapshot.
#[derive(Debug, Default)]
pub(super) struct SnapshotChanges {
    /// Lines for the worker's log.
    pub(super) notices: Vec<String>,
    /// Requirement files that are left out, but only once the Python environment is built.
    build_files: Vec<RelPath>,
    /// The directories that exist only for `build_files`, parents first.
    build_dirs: Vec<RelPath>,
}

/// Removes from `snapshot` what the stage must start without.
pub(super) fn select(
    snapshot: &mut TreeListing,
    spec: &WorkerSpec,
    inputs: &[PlannedInput],
) -> SnapshotChanges {
    let mut changes = SnapshotChanges::default();
    for input in inputs {
        changes.notices.extend(remove_replaced(snapshot, input, spec));
    }
    changes.remove_fresh_paths(snapshot, spec, inputs);

    let TreeListing { dirs, files, links, .. } = snapshot;
    links.retain(|link| {
        dirs.contains(&link.target) || files.iter().any(|file| file.path == link.target)
    });
    changes
}

/// Removes the entries that an input replaces. Returns a notice if the stage gets other content
/// than the snapshot had.
fn remove_replaced(
    snapshot: &mut TreeListing,
    input: &PlannedInput,
    spec: &WorkerSpec,
) -> Option<String> {
    let path = input.path.as_ref()?;
    let folder = input.folder.as_str();
    let full_path = |name: &RelPath| match folder {
        "" => name.to_string(),
        _ => format!("{folder}/{name}"),
    };

    // Paths at or below which nothing stays, and paths that must be free for a directory.
    let mut replaced = BTreeSet::new();
    let mut dirs: BTreeSet<String> = ancestors(folder).map(str::to_owned).collect();
    let mut content: HashMap<String, ContentRef> = HashMap::new();
    let is_mount = input.tree.is_none();
    if is_mount || !stored_pipelines::merges_directory_inputs(spec) {
        // The outputs of a matrix are placed side by side in `shared_folder`.
        replaced.extend([path].into_iter().chain(&input.shared_folder).map(RelPath::to_string));
    }
    let overlaps = folder.is_empty() || snapshot.dirs.contains(&input.folder);
    if overlaps && let Some(tree) = &input.tree {
        content.extend(tree.files.iter().map(|file| (full_path(&file.path), file.chunks)));
        replaced.extend(tree.links.iter().map(|link| full_path(&link.path)));
        dirs.extend(tree.dirs.iter().map(full_path));
    }

    let is_replaced = |path: &RelPath| {
        ancestors(path.as_str())
            .any(|ancestor| replaced.contains(ancestor) || content.contains_key(ancestor))
    };
    let conflicts = |path: &RelPath| is_replaced(path) || dirs.contains(path.as_str());
    snapshot.dirs.retain(|dir| !is_replaced(dir));
    snapshot.links.retain(|link| !conflicts(&link.path));
    let removed = snapshot.files.extract_if(.., |file| conflicts(&file.path));
    let differs = |file: &FileEntry| content.get(file.path.as_str()) != Some(&file.chunks);
    let removed: Vec<_> = removed.filter(differs).map(|file| file.path).collect();

    let name = &input.name;
    (!removed.is_empty())
        .then(|| format!("input `{name}` replaces the snapshot's {}", list_files(&removed)))
}

impl SnapshotChanges {
    /// Removes the entries at the stage's fresh paths: where its outputs, results and checkpoints go.
    fn remove_fresh_paths(
        &mut self,
        tree: &mut TreeListing,
        spec: &WorkerSpec,
        inputs: &[PlannedInput],
    ) {
        let mut paths = BTreeSet::new();
        let mut globs = Vec::new();
        for pattern_text in &spec.fresh_paths {
            if spec.results.contains(pattern_text) {
                // An invalid pattern is reported when the results are collected.
                globs.push(PathPatterns::lenient(PatternDialect::Plain, &[pattern_text]));
                continue;
            }
            // An invalid path is rejected when the outputs are collected.
            match RelPath::parse(pattern_text) {
                Ok(path) if path.is_empty() => self.notices.push(format!(
                    "warning: `{pattern_text}` is the whole working directory, so it starts with the \
                     snapshot's files; write to a directory of its own"
                )),
                Ok(path) => drop(paths.insert(path.to_string())),
                Err(_) => {}
            }
        }

        let output_patterns = paths.iter().filter(|path| is_output_pattern(path, tree, spec));
        let output_patterns: Vec<_> =
            output_patterns.map(|path| OutputMatcher::new(path)).collect();

        let is_below = |path: &RelPath| {
            ancestors(path.as_str()).any(|ancestor| paths.contains(ancestor))
                || output_patterns.iter().any(|pattern| pattern.covers(path.as_str()))
        };
        let is_fresh = |path: &RelPath| {
            is_below(path) || globs.iter().any(|matcher| matcher.matches(path.as_str()))
        };
        let removed = tree.files.iter().map(|file| &file.path).filter(|path| is_fresh(path));
        let (placeholders, removed): (Vec<RelPath>, Vec<RelPath>) =
            removed.cloned().partition(|path| PLACEHOLDERS.contains(&name(path)));
        let has_fresh_files = !removed.is_empty() || !placeholders.is_empty();
        if !removed.is_empty() {
            self.notices.push(format!(
                "the stage starts without the snapshot's {}, because its outputs, results or \
                 checkpoints go there",
                list_files(&removed)
            ));
        }

        self.build_files = build_files(removed, spec, inputs);
        let (placeholder_dirs, build_file_dirs) =
            (parents(&placeholders), parents(&self.build_files));
        let is_removed = |dir: &RelPath| is_below(dir) && !placeholder_dirs.contains(dir.as_str());
        let holds_build_file = |dir: &RelPath| build_file_dirs.contains(dir.as_str());
        self.build_dirs = tree
            .dirs
            .iter()
            .filter(|dir| is_removed(dir) && holds_build_file(dir))
            .cloned()
            .collect();

        tree.dirs.retain(|dir| !is_removed(dir) || holds_build_file(dir));
        tree.links.retain(|link| !is_fresh(&link.path));
        if has_fresh_files {
            let build_files: HashSet<_> = self.build_files.iter().collect();
            tree.files.retain(|file| !is_fresh(&file.path) || build_files.contains(&file.path));
        }
    }

    /// Returns whether [`Self::remove_build_files`] has anything to do.
    pub(super) fn has_build_files(&self) -> bool {
        !self.build_files.is_empty()
    }

    /// Removes the files that only the environment build needed. Blocks.
    pub(super) fn remove_build_files(&self, work: &Path) -> Result<(), WorkerFailure> {
        // The errors of the symlink check are dropped, so they need no input name.
        let input_name = "";
        for file in &self.build_files {
            if reject_symlink_in_path(input_name, file, work).is_ok() {
                fs_err::remove_file(work.join(file.as_str()))
                    .map_err(|error| WorkerFailure::system_error_from(&error))?;
            }
        }

        for dir in self.build_dirs.iter().rev() {
            // A directory that holds an input or a checkpoint is not empty, and stays.
            if reject_symlink_in_path(input_name, dir, work).is_ok() {
                let _ = std::fs::remove_dir(work.join(dir.as_str()));
            }
        }
        Ok(())
    }
}

/// Returns whether a fresh path is an output's pattern, and not the name of something in `snapshot`.
fn is_output_pattern(path: &str, snapshot: &TreeListing, spec: &WorkerSpec) -> bool {
    let is_checkpoint = |path: &RelPath| {
        spec.checkpoints
            .as_ref()
            .is_some_and(|rule| RelPath::parse(&rule.path).as_ref() == Ok(path))
    };
    output_path::clears_matches(path)
        && RelPath::parse(path)
            .is_ok_and(|path| !is_checkpoint(&path) && snapshot.files_below(&path).next().is_none())
}

/// Returns the `removed` files that the environment build may read: the requirements file,
/// and what it may include. Files among the inputs and checkpoints cannot be removed afterwards.
fn build_files(removed: Vec<RelPath>, spec: &WorkerSpec, inputs: &[PlannedInput]) -> Vec<RelPath> {
    let main =
        spec.python.as_ref().and_then(|python| RelPath::parse(&python.requirements_path).ok());
    let Some(main) = main.filter(|path| !path.is_empty()) else { return Vec::new() };

    let has_main = removed.contains(&main);
    let may_be_read = |path: &RelPath| {
        let is_named = ["requirements", "constraints", "pyproject.toml"]
            .iter()
            .any(|word| path.as_str().contains(word));
        let is_list = [".txt", ".in", ".toml", ".lock"].iter().any(|end| name(path).ends_with(end));
        *path == main || (is_list && (has_main || is_named))
    };

    let checkpoint = spec.checkpoints.as_ref().and_then(|rule| RelPath::parse(&rule.path).ok());
    let occupied: Vec<_> =
        inputs.iter().filter_map(|input| input.path.as_ref()).chain(&checkpoint).collect();
    let is_free = |path: &RelPath| {
        !ancestors(path.as_str())
            .any(|ancestor| occupied.iter().any(|other| other.as_str() == ancestor))
    };
    removed.into_iter().filter(|path| may_be_read(path) && is_free(path)).collect()
}

/// Returns the directories above `path` and then `path` itself, without the root.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    let directories = path.match_indices('/').map(|(at, _)| &path[..at]);
    directories.chain([path]).filter(|ancestor| !ancestor.is_empty())
}

fn parents(files: &[RelPath]) -> HashSet<&str> {
    let folders = files.iter().filter_map(|file| file.as_str().rsplit_once('/'));
    folders.flat_map(|(folder, _)| ancestors(folder)).collect()
}

fn name(path: &RelPath) -> &str {
    path.components().last().unwrap_or_default()
}

/// Names the first few `files` for the user.
pub(super) fn list_files<T: ToString>(files: &[T]) -> String {
    let quote = |file: &T| format!("`{}`", file.to_string().replace(char::is_control, "?"));
    let names = files.iter().take(NAMED_MAX).map(quote).collect::<Vec<_>>().join(", ");
    match files.len().saturating_sub(NAMED_MAX) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}

#[cfg(test)]
mod tests;
