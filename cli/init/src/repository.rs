//! What a repository has: scripts, requirements, data that git ignores.

mod config;
mod data;
mod environment;
mod files;
mod find;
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

/// A folder or file of data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataPath {
    pub path: String,
    pub bytes: u64,
    pub folder: bool,
    /// Where it leads, if it is a link.
    pub link: Option<String>,
}

/// Data that a script reads and that is not there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MissingData {
    pub(super) path: String,
    /// The script's path.
    pub(super) script: String,
}

/// A repository as `init` sees it.
#[derive(Debug, Clone, Default)]
pub(super) struct Repository {
    pub(super) prepare: Option<Script>,
    pub(super) train: Option<Script>,
    pub(super) eval: Option<Script>,
    pub(super) serve: Option<Script>,
    pub(super) environment: Environment,
    pub(super) data: Vec<DataPath>,
    pub(super) absent: Vec<MissingData>,
    /// Folders with more files of data than can be named, which git keeps in part.
    pub(super) scattered: Vec<(String, usize)>,
    pub(super) in_git: bool,
    /// Whether there are notebooks, which are not read.
    pub(super) notebooks: bool,
    files: RepositoryFiles,
}

/// Reads a repository. What can't be read is passed over.
pub(super) fn read(root: &Path) -> Repository {
    let files = RepositoryFiles::read(root);
    let environment = Environment::read(root, &files);
    let search = ScriptFinder::new(root, &files, &environment);
    let ignored = data::ignored(root);
    let mut repository = Repository {
        prepare: search.find(ScriptPurpose::Prepare),
        train: search.find(ScriptPurpose::Train),
        eval: search.find(ScriptPurpose::Eval),
        serve: search.find(ScriptPurpose::Serve),
        in_git: ignored.is_some(),
        notebooks: files.has_notebooks(),
        environment: environment.clone(),
        ..Repository::default()
    };
    repository.data = data::find(root, ignored.as_deref(), &files.links, &repository);
    repository.scattered = data::scattered(&mut repository.data);
    repository.absent = data::absent(root, &repository);
    repository.files = files;
    repository
}

impl Repository {
    /// Whether the code snapshot has a path, or something in it.
    pub(super) fn carries(&self, path: &str) -> bool {
        self.files.has(path) || self.files.has_folder(path)
    }

    /// The scripts, in the order in which they run.
    pub(super) fn scripts(&self) -> impl Iterator<Item = &Script> {
        [&self.prepare, &self.train, &self.eval, &self.serve].into_iter().flatten()
    }
}
