//! Chooses the paths of the outputs that keep the files which a run wrote.
//!
//! A stage starts without the snapshot's files at its outputs' paths, and fails if an output is
//! missing. A path must therefore cover no code, and still match when a number in a name changes.

use std::collections::BTreeSet;

use runyard_pipeline::output_path::OutputMatcher;
use runyard_text::{numbered_name_globs, shell_quote_if_needed};

use crate::job::Job;
use crate::observed::ObservedRun;
use crate::repository::{MODEL_EXTENSIONS, folder_of};

const RARE_MODEL_EXTENSIONS: [&str; 7] = ["sav", "skops", "dill", "ubj", "pb", "tflite", "gguf"];
const OUTPUTS_MAX: usize = 24;
/// A name with this many digits is taken to hold a date or a time.
const TIMESTAMP_DIGITS_MIN: usize = 6;
/// Files that only keep their directory in git. A stage gets that directory, empty.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".keep", ".gitignore"];

/// Returns paths and patterns that cover the written files, and do not overlap `reserved`.
pub(super) fn choose(run: &ObservedRun, reserved: &[&str], job: &mut Job) -> Vec<String> {
    // The command probably reads a source or configuration file that it rewrites.
    let is_code = |path: &&str| {
        let endings = [".py", ".sh", ".ipynb", ".yaml", ".yml", ".toml", ".cfg", ".ini", ".md"];
        run.code_files.contains(*path) && endings.iter().any(|ending| path.ends_with(ending))
    };
    let (rewritten, mut files): (Vec<&str>, Vec<&str>) =
        run.written_files.iter().map(String::as_str).partition(is_code);
    if !rewritten.is_empty() {
        job.notes.push(format!("changes to code are not kept: {}", summarize(&rewritten)));
    }

    files.retain(|file| !reserved.contains(file));
    let written = BTreeSet::from_iter(files.iter().copied());
    let inputs = run.submission.stage.contains_key("inputs").then_some("inputs").into_iter();
    let others = inputs.chain(reserved.iter().copied()).map(|it| it.trim_start_matches("./"));
    let code = run.code_files.iter().map(String::as_str);
    let code = code.filter(|it| !written.contains(it) && !PLACEHOLDERS.contains(&file_name(it)));
    let occupied = BTreeSet::from_iter(code.chain(others).flat_map(prefixes));

    let mut paths: Vec<String> = Vec::new();
    while let Some(file) = files.first().copied().filter(|_| paths.len() < OUTPUTS_MAX) {
        let root = prefixes(file).find(|it| !occupied.contains(it)).unwrap_or(file);
        let mut words = job.run.split(['/', ' ', '=', '\'', '"']);
        let is_fixed = words.any(|word| word == file_name(root))
            || run.code_files.contains(root)
            || run.code_dirs.contains(root);
        let pattern = if is_fixed { None } else { numbered_pattern(root, &occupied) };
        let path = pattern.unwrap_or_else(|| escape(root));

        let matcher = OutputMatcher::new(&path);
        files.retain(|other| *other != file && !matcher.covers(other));
        paths.retain(|other| !matcher.covers(other));
        paths.push(path);
    }
    if !files.is_empty() {
        job.todos.push(format!("no output keeps {}: add a pattern for them", summarize(&files)));
    }
    paths
}

/// Returns a pattern for `path` if its name has numbers: the widest that matches nothing in
/// `occupied`. A timestamp never recurs, so its pattern may also match those of earlier runs.
fn numbered_pattern(path: &str, occupied: &BTreeSet<&str>) -> Option<String> {
    let patterns = numbered_name_globs(&escape(path))?;
    let is_free = |pattern: &&String| {
        let matcher = OutputMatcher::new(pattern);
        *pattern != "*" && !occupied.iter().any(|it| matcher.covers(it))
    };
    let is_timestamp =
        file_name(path).bytes().filter(u8::is_ascii_digit).count() >= TIMESTAMP_DIGITS_MIN;
    patterns.iter().find(is_free).or(patterns.last().filter(|_| is_timestamp)).cloned()
}

/// Reports the snapshot's files that `outputs` hide, and returns the `mkdir` line for the directories
/// that vanish with them although the run wrote there. `declared` has each `--out`'s name and path.
pub(super) fn restore_directories(
    run: &ObservedRun,
    outputs: &[OutputMatcher<'_>],
    declared: &[(&str, &str)],
    job: &mut Job,
) -> String {
    let (hidden, visible): (Vec<&str>, Vec<&str>) =
        run.code_files.iter().map(String::as_str).partition(|file| {
            !PLACEHOLDERS.contains(&file_name(file)) && outputs.iter().any(|it| it.covers(file))
        });
    // A model that is committed, or left from a local training, is the usual case. The run does not
    // show which files of an `--out` it wrote.
    let is_declared =
        |file: &str| declared.iter().any(|(_, it)| OutputMatcher::new(it).covers(file));
    let written = BTreeSet::from_iter(run.written_files.iter().map(String::as_str));
    let (overwritten, hidden): (Vec<&str>, Vec<&str>) = hidden
        .into_iter()
        .partition(|file| written.contains(file) || is_model_file(file) && is_declared(file));
    if !overwritten.is_empty() {
        job.notes.push(format!(
            "training starts without {}, which the run overwrote",
            summarize(&overwritten)
        ));
    }
    if !hidden.is_empty() {
        job.todos.push(format!(
            "the run started with {}, but a stage starts without the files at its outputs: if the \
             command reads them, change `outputs:`",
            summarize(&hidden)
        ));
    }

    let remaining = BTreeSet::from_iter(visible.into_iter().flat_map(prefixes));
    let used = run.written_files.iter().flat_map(|file| prefixes(file));
    let lost = used.filter(|dir| run.code_dirs.contains(*dir) && !remaining.contains(dir));
    let lost = Vec::from_iter(BTreeSet::from_iter(lost).into_iter().map(shell_quote_if_needed));
    if lost.is_empty() { String::new() } else { format!("mkdir -p -- {}\n", lost.join(" ")) }
}

/// Returns whether `path` is named like a model. Downloaded datasets have the same extensions.
pub(super) fn is_model_file(path: &str) -> bool {
    let is_data = |dir| matches!(dir, "data" | "dataset" | "datasets");
    let is_model = |it| MODEL_EXTENSIONS.contains(&it) || RARE_MODEL_EXTENSIONS.contains(&it);
    file_name(path).split('.').skip(1).any(is_model) && !folder_of(path).split('/').any(is_data)
}

/// Replaces the characters that are special in an output's path by `?`, which matches them.
pub(super) fn escape(text: &str) -> String {
    text.replace(|c: char| c.is_control() || "*[]{}\\$~:".contains(c), "?")
}

pub(super) fn summarize(paths: &[&str]) -> String {
    let named = Vec::from_iter(paths.iter().take(3).map(|path| format!("`{path}`")));
    match paths.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

pub(super) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns the directories above `path`, the outermost first, and then `path` itself.
fn prefixes(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(end, _)| &path[..end]).chain([path])
}
