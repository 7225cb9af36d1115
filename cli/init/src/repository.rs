//! Analyses a repository: its scripts, its Python requirements and the data that git ignores.

mod config;
mod data;
mod environment;
mod files;
mod find;
mod git;
mod invocations;
mod launch;
mod script;

use std::path::Path;

pub(super) use config::MODEL_ENDINGS;
pub(super) use data::within;
pub(super) use environment::Environment;
pub(super) use script::{Script, is_relative};

use files::RepositoryFiles;
use find::{ScriptFinder, ScriptPurpose};

/// A data file or directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataPath {
    pub path: String,
    pub bytes: u64,
    pub folder: bool,
    /// The target, if the path is a symlink.
    pub link: Option<String>,
}

/// Data that a script reads but that does not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MissingData {
    pub(super) path: String,
    /// The script's path.
    pub(super) script: String,
}

/// The result of analysing a repository.
#[derive(Debug, Clone, Default)]
pub(super) struct Repository {
    pub(super) prepare: Option<Script>,
    pub(super) train: Option<Script>,
    pub(super) eval: Option<Script>,
    pub(super) serve: Option<Script>,
    pub(super) environment: Environment,
    pub(super) data: Vec<DataPath>,
    pub(super) absent: Vec<MissingData>,
    /// Partly tracked directories with too many data files to list as inputs, each with its file
    /// count.
    pub(super) scattered: Vec<(String, usize)>,
    /// Data that the code snapshot contains but git does not track.
    pub(super) untracked_data: Vec<String>,
    pub(super) in_git: bool,
    pub(super) default_branch: Option<String>,
    /// Whether the repository has notebooks, which are not analysed.
    pub(super) notebooks: bool,
    files: RepositoryFiles,
}

/// Analyses the repository at `root`, skipping unreadable files.
pub(super) fn read(root: &Path) -> Repository {
    let files = RepositoryFiles::read(root);
    let environment = Environment::read(root, &files);
    let search = ScriptFinder::new(root, &files, &environment);
    let ignored = git::ignored(root);
    let mut repository = Repository {
        prepare: search.find(ScriptPurpose::Prepare),
        train: search.find(ScriptPurpose::Train),
        eval: search.find(ScriptPurpose::Eval),
        serve: search.find(ScriptPurpose::Serve),
        in_git: ignored.is_some(),
        default_branch: git::default_branch(root),
        notebooks: files.has_notebooks(),
        environment: environment.clone(),
        ..Repository::default()
    };
    repository.data = data::find(root, ignored.as_deref(), &files.links, &repository);
    repository.scattered = data::scattered(&mut repository.data);
    repository.untracked_data = data::untracked(root, &git::untracked(root), &repository);
    repository.absent = data::absent(root, &repository);
    repository.files = files;
    repository
}

impl Repository {
    /// Returns whether the code snapshot contains `path` or anything under it.
    pub(super) fn snapshot_contains(&self, path: &str) -> bool {
        self.files.has(path) || self.files.has_folder(path)
    }

    /// Returns the scripts in the order in which they run.
    pub(super) fn scripts(&self) -> impl Iterator<Item = &Script> {
        [&self.prepare, &self.train, &self.eval, &self.serve].into_iter().flatten()
    }
}
