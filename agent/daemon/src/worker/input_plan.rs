//! Decides where an input goes in the working directory. No I/O.

use std::path::{Path, PathBuf};

use runyard_blobs::{RelPath, TreeListing};
use runyard_proto::agent::Input;

use crate::fault::WorkerFailure;

/// An input and its place in the working directory, before anything is written.
#[derive(Debug)]
pub(super) struct PlannedInput {
    pub(super) name: String,
    /// The input's file or directory. `None` for a mount that stays at its host path.
    pub(super) path: Option<RelPath>,
    /// The directory that the entries of `tree` are relative to, or the one that holds the mount.
    pub(super) folder: RelPath,
    /// The directory that the stage is given instead of `path`. The outputs of a matrix are placed
    /// side by side in one.
    pub(super) shared_folder: Option<RelPath>,
    /// The input's listing. `None` for a mount.
    pub(super) tree: Option<TreeListing>,
    /// The name in its tree of an input that is a single file and is placed under another name.
    pub(super) renamed_from: Option<RelPath>,
}

impl PlannedInput {
    /// Places a tree, or a mount if there is none. A tree of one file, requested at a path with the
    /// same extension (`at: data/train.csv`), becomes that file. Any other becomes a directory.
    pub(super) fn new(input: &Input, mut tree: Option<TreeListing>) -> Result<Self, WorkerFailure> {
        let destination = destination_of(input)?;
        let (parent, name) = destination.parent_and_name().unwrap_or_default();
        let extension = |name: &str| Path::new(name).extension().map(|e| e.to_owned());
        let mut folder = if tree.is_some() { destination.clone() } else { parent.clone() };
        let mut renamed_from = None;

        if let Some(tree) = &mut tree
            && let [file] = tree.files.as_mut_slice()
            && tree.dirs.is_empty()
            && tree.links.is_empty()
            && !input.at.ends_with('/')
            && extension(name).is_some()
            && extension(name) == extension(file.path.as_str())
        {
            renamed_from = Some(file.path.clone()).filter(|original| original.as_str() != name);
            file.path = relative(input, name)?;
            folder = parent;
        }

        let shared_folder =
            (!input.folder.is_empty()).then(|| relative(input, &input.folder)).transpose()?;
        let path = (tree.is_some() || !input.at.is_empty()).then_some(destination);
        let folder = if path.is_some() { folder } else { RelPath::default() };
        Ok(Self { name: input.name.clone(), path, folder, shared_folder, tree, renamed_from })
    }

    /// Returns each file's name in the input's tree, and its absolute path.
    pub(super) fn files(&self, work_dir: &Path) -> Vec<(RelPath, PathBuf)> {
        let folder = work_dir.join(self.folder.as_str());
        let files = self.tree.iter().flat_map(|tree| &tree.files);
        let name = |path: &RelPath| self.renamed_from.as_ref().unwrap_or(path).clone();
        files.map(|file| (name(&file.path), folder.join(file.path.as_str()))).collect()
    }
}

/// Returns the input's path in the working directory: its `at:`, or by default `inputs/NAME`.
pub(super) fn destination_of(input: &Input) -> Result<RelPath, WorkerFailure> {
    let default = format!("inputs/{}", input.name);
    relative(input, if input.at.is_empty() { &default } else { &input.at })
}

fn relative(input: &Input, written: &str) -> Result<RelPath, WorkerFailure> {
    RelPath::parse(written).map_err(|error| {
        WorkerFailure::user_failure(format!("input `{}`: `at`: {error}", input.name))
    })
}
