//! Analyses a repository: its scripts, its Python requirements and the data that git ignores.

mod code;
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

pub(super) use code::CodeIndex;
pub(super) use config::MODEL_EXTENSIONS;
pub(super) use data::is_within;
pub(super) use environment::Environment;
pub(super) use files::{RepositoryFiles, folder_of};
pub(super) use find::{ScriptFinder, is_auxiliary_file, is_training_name};
pub(super) use launch::quote_path_for_shell;
pub(super) use script::{Script, read_text};

use find::ScriptPurpose;

/// A data file or directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataPath {
    pub path: String,
    pub bytes: u64,
    pub is_folder: bool,
    /// The target, if the path is a symlink.
    pub link_target: Option<String>,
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
    pub(super) missing_data: Vec<MissingData>,
    /// Partly tracked directories with too many data files to list as inputs, each with its file
    /// count.
    pub(super) partly_tracked_folders: Vec<(String, usize)>,
    /// Data that the code snapshot contains but git does not track.
    pub(super) untracked_data: Vec<String>,
    /// Whether the training is a command of the user, which may read any file.
    pub(super) has_job: bool,
    /// Whether that command installs the environment, so that `python:` would build it twice.
    pub(super) is_installed_by_command: bool,
    pub(super) in_git: bool,
    pub(super) default_branch: Option<String>,
    /// Commands that may train the model, if no training script was detected.
    pub(super) suggested_commands: Vec<String>,
    /// Why a script was not chosen although there were candidates, with the remedy.
    pub(super) ambiguities: Vec<String>,
    /// The paths that git ignores; directories end in `/`.
    pub(super) git_ignored: Vec<String>,
    pub(super) files: RepositoryFiles,
}

/// Lists the files of the repository at `root`, and detects its environment.
pub(super) fn list(root: &Path) -> Repository {
    let files = RepositoryFiles::read(root);
    let ignored = git::ignored(root);
    Repository {
        in_git: ignored.is_some(),
        git_ignored: ignored.unwrap_or_default(),
        default_branch: git::default_branch(root),
        environment: Environment::read(root, &files),
        files,
        ..Repository::default()
    }
}

impl Repository {
    /// Finds and analyses the scripts and their data, skipping unreadable files. `train` is the
    /// training script, if it is known.
    pub(super) fn find_scripts(&mut self, root: &Path, train: Option<Script>) {
        if let projects @ [first, _, _, ..] = environment::separate_projects(&self.files).as_slice()
            && train.is_none()
        {
            self.ambiguities.push(format!(
                "this directory holds {} projects with their own dependencies: run `runyard init` in one of \
                 them, such as `{first}`",
                projects.len()
            ));
            return;
        }

        self.has_job = train.is_some();
        let finder = self.script_finder(root);
        let mut undecided = Vec::new();
        let mut find =
            |purpose| finder.find(purpose).map_err(|reason| undecided.push(reason)).ok().flatten();
        let prepare = find(ScriptPurpose::Prepare);
        let train = train.or_else(|| find(ScriptPurpose::Train));
        // A file's name does not show that it can load the model of the user's command.
        let [eval, serve] = [ScriptPurpose::Eval, ScriptPurpose::Serve]
            .map(|purpose| if self.has_job { None } else { find(purpose) });

        (self.prepare, self.train, self.eval, self.serve) = (prepare, train, eval, serve);
        self.ambiguities = undecided;
        self.find_data(root);
    }

    /// Analyses the file at `path` as the training script, if there is one, and finds its data.
    pub(super) fn use_training_script(&mut self, root: &Path, path: &str) {
        self.train = self.script_finder(root).read_script(path.trim_start_matches("./"), &[]);
        if self.train.is_some() {
            self.find_data(root);
        }
    }

    pub(super) fn script_finder<'a>(&'a self, root: &'a Path) -> ScriptFinder<'a> {
        ScriptFinder::new(root, &self.files, &self.environment)
    }

    fn find_data(&mut self, root: &Path) {
        let ignored = self.in_git.then_some(self.git_ignored.as_slice());
        self.data = data::find(root, ignored, &self.files.skipped_links, self);
        self.partly_tracked_folders = data::take_partly_tracked_folders(&mut self.data);
        self.untracked_data = data::find_untracked(root, &git::untracked(root), self);
        self.missing_data = data::find_missing(root, self);
    }

    /// Returns whether the code snapshot contains `path` or anything under it.
    pub(super) fn snapshot_contains(&self, path: &str) -> bool {
        self.files.has(path) || self.files.has_folder(path)
    }

    /// Returns the scripts in the order in which they run.
    pub(super) fn scripts(&self) -> impl Iterator<Item = &Script> {
        [&self.prepare, &self.train, &self.eval, &self.serve].into_iter().flatten()
    }
}
