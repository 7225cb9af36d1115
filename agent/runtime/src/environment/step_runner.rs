//! Runs the commands of one build as the build user, and masks secrets in their output.

use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::EnvironmentError;
use super::credentials::TextMasker;
use super::files::{io_error, replace_file};
use super::plan::BuildHost;
use super::variables::BuildVariables;
use crate::step::{self, StepOutcome};

/// Runs the commands of one build, which holds the environment's exclusive lock.
pub(super) struct StepRunner<'a> {
    /// The environment's cache key.
    pub(super) key: &'a str,
    /// The environment's directory.
    pub(super) environment_dir: &'a Path,
    /// The commands' working directory, which only the build user can enter.
    pub(super) scratch: &'a Path,
    pub(super) host: &'a BuildHost,
    pub(super) masker: TextMasker,
    pub(super) lock: &'a File,
    /// Receives each line of output, and returns `Break` to cancel the build.
    pub(super) log: &'a mut dyn FnMut(&str) -> ControlFlow<()>,
}

impl StepRunner<'_> {
    /// Returns the environment's interpreter.
    pub(super) fn python(&self) -> PathBuf {
        self.environment_dir.join("bin/python")
    }

    /// Writes a temporary file and returns its path.
    pub(super) fn write_scratch_file(
        &self,
        name: &str,
        text: &str,
    ) -> Result<PathBuf, EnvironmentError> {
        let path = self.scratch.join(name);
        replace_file(&path, text.as_bytes()).map_err(io_error("write", &path))?;
        Ok(path)
    }

    /// Runs a command with exactly `variables`, and streams its output to the log. `name` describes
    /// the arguments in an error. Returns the last lines of the output.
    pub(super) fn run(
        &mut self,
        command: &mut Command,
        variables: &BuildVariables,
        name: &str,
    ) -> Result<String, EnvironmentError> {
        command.env_clear().envs(&variables.0).current_dir(self.scratch);
        command.env("GIT_CEILING_DIRECTORIES", crate::workspace::git_ceiling(self.scratch));
        if let Some(account) = self.host.account() {
            command.uid(account.user.uid).gid(account.user.gid);
        }

        let (log, masker) = (&mut self.log, &mut self.masker);
        let outcome =
            step::run(command, self.lock, &mut |line: &str| log(&masker.mask_output(line)))?;
        let key = self.key.to_owned();
        let StepOutcome::Exited(status, tail) = outcome else {
            return Err(EnvironmentError::Cancelled { key });
        };

        let tail = self.masker.mask_output(&tail);
        if status.success() {
            return Ok(tail);
        }
        let step = format!("{} {name}", Path::new(command.get_program()).display());
        Err(EnvironmentError::Step { key, step, status: status.to_string(), tail })
    }

    /// Like [`Self::run`], but returns `None` if the command fails.
    pub(super) fn try_run(
        &mut self,
        command: &mut Command,
        variables: &BuildVariables,
    ) -> Result<Option<String>, EnvironmentError> {
        match self.run(command, variables, "") {
            Err(error @ EnvironmentError::Cancelled { .. }) => Err(error),
            result => Ok(result.ok()),
        }
    }
}
