//! Derives the server's GPU from the run, and checks the command of `--serve` against the run's environment.

use std::path::Path;

use serde_json::{Value, json};

use crate::error::InitError;
use crate::job::{Job, credentials};
use crate::observed::{ObservedPython, ObservedRun};
use crate::shell;

/// Servers whose program and module have the name of their package, up to a `-`.
const SERVER_PACKAGES: [&str; 11] = [
    "uvicorn",
    "gunicorn",
    "flask",
    "fastapi",
    "hypercorn",
    "waitress",
    "daphne",
    "granian",
    "sanic",
    "bentoml",
    "mlflow",
];
const SHELL_WORDS: [&str; 18] = [
    ".", "cd", "export", "set", "source", "unset", "ulimit", "umask", "trap", "wait", "if", "then",
    "else", "fi", "for", "while", "do", "done",
];
const SYSTEM_DIRS: [&str; 3] = ["/bin", "/usr/bin", "/usr/local/bin"];

pub(super) const GPU_NOTE: &str = "the server gets a GPU, and gives it up when a training or an \
    evaluation needs it. Requests then wait, for up to 5 minutes, unless the training has `checkpoint:` \
    and has saved one. To run both at once, set `gpu: 0.5` in `train` and `serve`, or pass --serve-on-cpu";
pub(super) const CPU_NOTE: &str =
    "the server gets no GPU: load the model on the CPU, as with `map_location=\"cpu\"`";

/// Returns the `gpu:` for one GPU of the kind that the training had, or for the same share of one.
pub(super) fn gpu_like_training(run: &ObservedRun) -> Option<Value> {
    let gpu = run.submission.stage.get("resources")?.get("gpu")?;
    let Some(text) = gpu.as_str() else { return Some(json!(1)) };
    let is_several = |amount: &str| amount.trim().parse::<f64>().is_ok_and(|count| count > 1.0);
    Some(match text.split_once(':') {
        Some((kind, amount)) if is_several(amount) => json!(format!("{kind}:1")),
        None if is_several(text) => json!(1),
        _ => gpu.clone(),
    })
}

/// Sets `job.run` to the server's command, without its credentials.
///
/// # Errors
/// Fails if the command is no shell code, or the user's shell seems to have removed `$PORT` from it.
pub(super) fn read_command(
    command: &str,
    python: Option<&ObservedPython>,
    job: &mut Job,
) -> Result<(), InitError> {
    const EXAMPLE: &str = "--serve 'uvicorn app:app --host $HOST --port $PORT'";

    if command.contains("${{") {
        let problem = "the server's command has `${{`, which a pipeline allows only in `env:`";
        return Err(InitError::new(problem, format!("use a variable instead, as in {EXAMPLE}")));
    }
    job.run = credentials::replace(command.trim(), job).map_err(InitError::unusable_command)?;
    let commands = shell::parse(&job.run).map_err(InitError::unusable_command)?.commands;
    let commands = Vec::from_iter(
        commands.iter().map(|words| Vec::from_iter(words.iter().map(|word| word.text.as_str()))),
    );
    if commands.is_empty() {
        return Err(InitError::new("--serve has no command", format!("write it as in {EXAMPLE}")));
    }
    if let Some(word) = commands.iter().find_map(|words| address_without_value(words)) {
        return Err(InitError::new(
            format!(
                "the server's command has no value after `{word}`; your shell may have expanded a variable"
            ),
            format!("use single quotes, as in {EXAMPLE}"),
        ));
    }
    if !job.run.contains("$PORT") && !job.run.contains("${PORT") {
        job.notes.push(
            "the server must listen on $HOST and $PORT; its command has no $PORT, so it has to read \
             that variable itself"
                .into(),
        );
    }

    for program in commands.iter().filter_map(|words| missing_program(words, python?)) {
        job.blockers.push(format!(
            "the run's environment had no `{program}`: add it, and what else the server imports, to \
             the file that `python:` names"
        ));
    }
    Ok(())
}

/// Returns a word that shows that a host or a port is missing, as in `--port` at the end or `-b :`.
fn address_without_value<'a>(words: &[&'a str]) -> Option<&'a str> {
    let following = words.iter().skip(1).copied().chain([""]);
    let pairs = words.iter().copied().zip(following);
    pairs.into_iter().find_map(|(word, next)| {
        let (name, value) = word.split_once('=').unwrap_or((word, next));
        let is_missing = value.is_empty() || value.starts_with('-');
        let is_broken = match name {
            "--host" | "--port" | "PORT" => is_missing,
            "-b" | "--bind" | "--listen" => value.ends_with(':'),
            // Flask's and uvicorn's short options are ordinary switches of other programs.
            "-p" => is_missing && words.contains(&"flask"),
            _ => false,
        };
        let is_assignment = word.contains('=');
        (is_broken && (name != "PORT" || is_assignment)).then_some(if value.ends_with(':') {
            value
        } else {
            word
        })
    })
}

/// Returns the program that `words` start, if the environment that is built from `python` lacks it.
fn missing_program<'a>(words: &[&'a str], python: &ObservedPython) -> Option<&'a str> {
    let start = words.iter().position(|it| !it.contains('=') && !matches!(*it, "exec" | "env"))?;
    let (program, is_module) = match words[start..] {
        [interpreter, "-m", module, ..] if interpreter.starts_with("python") => (module, true),
        [program, ..] => (program, false),
        [] => return None,
    };

    // The user may have installed it after the run, so a known server must be among the packages.
    let package = program.split('-').next().unwrap_or(program);
    let is_present = if SERVER_PACKAGES.contains(&package) {
        let mut lines = python.requirements.iter().chain(&python.conda_packages);
        lines.any(|line| {
            line.rsplit("::").next().and_then(|it| it.split(['=', ' ']).next()) == Some(package)
        })
    } else {
        let own_dir = Path::new(&python.prefix).join("bin");
        let mut dirs = SYSTEM_DIRS.iter().map(Path::new).chain([own_dir.as_path()]);
        is_module
            || program.starts_with("python")
            || !program.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
            || SHELL_WORDS.contains(&program)
            || dirs.any(|dir| dir.join(program).exists())
    };
    (!is_present).then_some(program)
}
