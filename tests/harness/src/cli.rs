//! Helpers for CLI invocations and their results.

use std::path::Path;
use std::process::{Command, Output};

/// The result of a CLI invocation.
#[derive(Debug)]
pub struct CliOutput {
    /// The command line, for use in messages.
    pub call: String,
    /// The exit code, or `None` if a signal ended the process.
    pub code: Option<i32>,
    /// The captured standard output, which carries the command's data.
    pub stdout: String,
    /// The captured standard error, which carries all other messages.
    pub stderr: String,
}

impl CliOutput {
    /// Wraps the output of a command. `call` names it in failure messages.
    pub fn new(call: String, output: Output) -> Self {
        Self {
            call,
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Asserts that the exit code is `code`.
    ///
    /// # Panics
    /// Panics on any other exit code, with the output in the message.
    #[track_caller]
    pub fn exits(self, code: i32) -> Self {
        assert!(self.code == Some(code), "expected exit code {code} of {self}");
        self
    }

    /// Parses the standard output as JSON.
    ///
    /// # Panics
    /// Panics if it is not valid JSON.
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.stdout)
            .unwrap_or_else(|error| panic!("no JSON ({error}) from {self}"))
    }
}

impl std::fmt::Display for CliOutput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { call, code, stdout, stderr } = self;
        write!(f, "`{call}`, which exited with {code:?}\nstdout:\n{stdout}\nstderr:\n{stderr}")
    }
}

/// Writes files under `folder`.
///
/// # Panics
/// Panics if a file cannot be written.
pub fn write_files(folder: &Path, files: &[(&str, &str)]) {
    for (name, text) in files {
        let path = folder.join(name);
        fs_err::create_dir_all(path.parent().expect("it lies below a folder")).expect("a folder");
        fs_err::write(path, text).expect("a file");
    }
}

/// Returns a command without the `RUNYARD_*` variables, the AWS profiles and the Hugging Face login
/// of the user running the tests.
pub(crate) fn isolated_command(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RUNYARD_") {
            command.env_remove(name);
        }
    }
    for name in ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "HF_TOKEN_PATH"] {
        command.env(name, "/dev/null");
    }
    command.env_remove("AWS_PROFILE").env("NO_COLOR", "1");
    command.env("PATH", runyard_testkit::path_with_python());
    command
}

/// The variable that selects an agent's container engine. Detection is slow and calls the host's
/// engines, so the harness sets it to `none`. An empty value turns detection on again.
pub const CONTAINER_ENGINE: &str = "RUNYARD_CONTAINER_ENGINE";
