//! Builds a worker's command line: the interpreter of its command, and the launcher around it.
//!
//! A *rank* is one process of distributed training. `spec.per_gpu` asks for one rank per GPU.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use runyard_proto::agent::WorkerSpec;
use runyard_runtime::workspace::Workspace;

use super::shell_words::shell_script;
use super::{launcher, ranks};
use crate::stored_pipelines;

/// Runs `$1` with bash, or with `sh` if there is none. The stage's own `PATH` and file system
/// decide, which for a container are the image's.
const DEFAULT_SHELL: &str = r#"
for bash in bash /bin/bash; do
  command -v "$bash" >/dev/null && exec "$bash" -eo pipefail -c "$1"
done
[ "${LOCAL_RANK:-0}" != 0 ] || echo 'runyard: warning: bash was not found, so the command runs with `sh -e`, which misses a failure before a `|`; install bash, or set `shell: sh`' >&2
exec /bin/sh -ec "$1"
"#;

/// Runs an interpreter from the stage's `PATH`.
const INTERPRETER: &str = r#"
command -v "$1" >/dev/null || {
  echo "runyard: the interpreter \`$1\` was not found (PATH=$PATH); install it, or change \`shell:\` or the \`#!\` line" >&2
  exit 127
}
exec "$@"
"#;

/// Lets a Python script import the modules of the working directory, as `python -c` would.
const IMPORT_FROM_WORK: &str = r#"export PYTHONPATH="$PWD${PYTHONPATH:+:$PYTHONPATH}""#;

/// How a worker's command is started.
#[derive(Debug)]
pub(super) struct CommandLine {
    pub(super) argv: Vec<OsString>,
    /// The file that the interpreter reads the command from. The caller must write it.
    pub(super) script: Option<PathBuf>,
}

/// Returns the worker's command line. `save_marker` is the file that appears when the stage is
/// asked to save a checkpoint.
pub(super) fn command_line(
    spec: &WorkerSpec,
    workspace: &Workspace,
    save_marker: &Path,
) -> CommandLine {
    let spec_argv = || spec.argv.iter().map(OsString::from).collect::<Vec<_>>();
    // For torchrun, `spec.argv` is a wrapper that the coordinator built, not the stage's command.
    let is_torchrun = ranks::is_torchrun(spec);
    let CommandLine { argv, script } = if !spec.argv.is_empty() && !is_torchrun {
        CommandLine { argv: spec_argv(), script: None }
    } else if let Some(argv) = stored_pipelines::plain_shell_argv(spec) {
        CommandLine { argv, script: None }
    } else {
        interpreted(spec, workspace)
    };
    if !spec.launcher.is_empty() {
        return CommandLine { argv: launcher::wrap(spec, workspace, save_marker, argv), script };
    }

    let waits_for_saves = ranks::waits_for_saves(spec);
    let rank_argv =
        if waits_for_saves { ranks::wrap_to_wait_for_saves(argv, save_marker) } else { argv };
    let argv = if spec.per_gpu {
        ranks::per_gpu_argv(spec, rank_argv)
    } else if !is_torchrun {
        rank_argv
    } else if let Some(argv) =
        stored_pipelines::torchrun_argv(spec, waits_for_saves.then_some(&rank_argv[..]))
    {
        argv
    } else {
        [spec_argv(), rank_argv].concat()
    };
    CommandLine { argv, script }
}

/// Returns the command line that passes a command to its interpreter.
fn interpreted(spec: &WorkerSpec, workspace: &Workspace) -> CommandLine {
    let mut words = interpreter(spec);
    if words.is_empty() {
        return CommandLine { argv: shell_script(DEFAULT_SHELL, [&spec.command]), script: None };
    }

    // A `#!` line is taken literally, as the kernel would.
    match words.as_slice() {
        [shell] if !spec.shell.is_empty() && file_name(shell) == "bash" => {
            words.extend(["-eo", "pipefail"]);
        }
        [shell] if !spec.shell.is_empty() && file_name(shell) == "sh" => words.push("-e"),
        _ => {}
    }

    // Shells get the command as an argument, so that they treat it and its signals as the default
    // shell does.
    let program = words.iter().find(|word| file_name(word) != "env" && !word.starts_with('-'));
    let is_shell = program.is_some_and(|word| matches!(file_name(word), "bash" | "sh"));
    if is_shell && !words.iter().any(|word| matches!(*word, "-" | "--")) {
        words.extend(["-c", &spec.command]);
        return CommandLine { argv: shell_script(INTERPRETER, words), script: None };
    }

    let is_python = words.iter().any(|word| file_name(word).starts_with("python"));
    let (wrapper, script) = if is_python {
        (format!("{IMPORT_FROM_WORK}{INTERPRETER}"), workspace.script_file().with_extension("py"))
    } else {
        (INTERPRETER.to_owned(), workspace.script_file())
    };
    let mut argv = shell_script(&wrapper, words);
    argv.push(script.clone().into());
    CommandLine { argv, script: Some(script) }
}

/// Returns the words of the stage's `shell:` or `#!` line. Empty for the default shell.
fn interpreter(spec: &WorkerSpec) -> Vec<&str> {
    let first_line = || spec.command.strip_prefix("#!")?.lines().next();
    let line = if spec.shell.is_empty() { first_line().unwrap_or("") } else { &spec.shell };
    line.split_whitespace().collect()
}

fn file_name(program: &str) -> &str {
    program.rsplit('/').next().unwrap_or(program)
}

/// Splits a command that can run without a shell: its first word is a path, and it has no
/// characters that are special to any shell. Returns an empty list if a shell is needed.
pub(super) fn direct_argv(spec: &WorkerSpec) -> Vec<OsString> {
    let has_ranks = spec.per_gpu || !spec.launcher.is_empty();
    if !spec.argv.is_empty() || has_ranks || !spec.shell.is_empty() {
        return Vec::new();
    }

    let is_plain = |c: char| c.is_ascii_alphanumeric() || " /._-+:@%,=".contains(c);
    let words: Vec<&str> = spec.command.split(' ').filter(|word| !word.is_empty()).collect();
    // A word without `/` may be a shell builtin, and a word with `=` is an assignment.
    let is_path = words.first().is_some_and(|word| word.contains('/') && !word.contains('='));
    if is_path && spec.command.chars().all(is_plain) {
        words.into_iter().map(OsString::from).collect()
    } else {
        Vec::new()
    }
}

#[cfg(test)]
mod tests;
