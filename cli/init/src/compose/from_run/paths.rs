//! Chooses the paths of the outputs that keep the files which a run wrote.
//!
//! A stage starts without the snapshot's files at its outputs' paths, and fails if an output is
//! missing. A path must therefore cover no code, and still match when a number in a name changes.

use std::collections::BTreeSet;

use runyard_pipeline::output_path::OutputMatcher;
use runyard_text::{numbered_checkpoint, numbered_name_globs, shell_quote_if_needed};

use crate::job::Job;
use crate::observed::ObservedRun;
use crate::paths::{MODEL_EXTENSIONS, folder_of};

const RARE_MODEL_EXTENSIONS: [&str; 7] = ["sav", "skops", "dill", "ubj", "pb", "tflite", "gguf"];
const OUTPUTS_MAX: usize = 24;
/// A name with this many digits is taken to hold a date or a time.
const TIMESTAMP_DIGITS_MIN: usize = 6;
/// Files that only keep their directory in git. A stage gets that directory, empty.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".keep", ".gitignore"];

/// Returns paths and patterns that cover the written files, and do not overlap `reserved`. Each of the
/// `named` paths is one of them, unless it also holds other files.
pub(super) fn choose(
    run: &ObservedRun,
    reserved: &[&str],
    named: &[String],
    job: &mut Job,
) -> Vec<String> {
    // The command probably reads a source or configuration file that it rewrites. A model card is a part
    // of the model in its folder.
    let models = run.written_files.iter().filter(|file| is_model_file(file) && file.contains('/'));
    let model_folders: BTreeSet<&str> = models.map(|file| folder_of(file)).collect();
    let is_code = |path: &&str| {
        let endings = [".py", ".sh", ".ipynb", ".yaml", ".yml", ".toml", ".cfg", ".ini", ".md"];
        let is_model_card = path.ends_with(".md") && model_folders.contains(folder_of(path));
        !is_model_card
            && run.code_files.contains(*path)
            && endings.iter().any(|ending| path.ends_with(ending))
    };
    let (rewritten, mut files): (Vec<&str>, Vec<&str>) =
        run.written_files.iter().map(String::as_str).partition(is_code);
    if !rewritten.is_empty() {
        job.notes.push(format!(
            "the run rewrote {}, which it probably also reads: each training starts with the version in \
             your repository",
            summarize(&rewritten)
        ));
    }

    files.retain(|file| !prefixes(file).any(|it| reserved.contains(&it)));
    let written = BTreeSet::from_iter(files.iter().copied());
    let inputs = run.submission.stage.contains_key("inputs").then_some("inputs").into_iter();
    let others = inputs.chain(reserved.iter().copied()).map(|it| it.trim_start_matches("./"));
    let code = run.code_files.iter().map(String::as_str);
    let code = code.filter(|it| !written.contains(it) && !PLACEHOLDERS.contains(&file_name(it)));
    let foreign = Vec::from_iter(code.chain(others));
    let mut occupied = BTreeSet::from_iter(foreign.iter().copied().flat_map(prefixes));

    let mut paths: Vec<String> = Vec::new();
    for name in named {
        let matcher = OutputMatcher::new(name);
        if foreign.iter().any(|it| matcher.covers(it)) {
            continue;
        }
        let own = Vec::from_iter(files.extract_if(.., |file| matcher.covers(file)));
        if !own.is_empty() {
            occupied.extend(own.iter().copied().flat_map(prefixes));
            let path = named_path(run, name, &own, job);
            paths.retain(|other| !matcher.covers(other));
            paths.push(path);
        }
    }
    while let Some(file) = files.first().copied().filter(|_| paths.len() < OUTPUTS_MAX) {
        let root = prefixes(file).find(|it| !occupied.contains(it)).unwrap_or(file);
        let pattern =
            if is_fixed(run, job, root) { None } else { numbered_pattern(root, &occupied) };
        let mut path = pattern.unwrap_or_else(|| escape(root));
        if let Some((folder, _)) = root.rsplit_once('/') {
            path = format!("{}/{}", without_dates(run, job, folder), file_name(&path));
        }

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

/// Returns the output's path for a value of `--model`, which selects `files`. Only a date in it becomes
/// a wildcard, because the next training cannot have that path.
fn named_path(run: &ObservedRun, name: &str, files: &[&str], job: &mut Job) -> String {
    if !files.iter().any(|file| prefixes(file).any(|it| it == name)) {
        return name.to_owned();
    }

    let (literal, undated) = (escape(name), without_dates(run, job, name));
    let matcher = OutputMatcher::new(&undated);
    let is_same = run.written_files.iter().filter(|it| matcher.covers(it)).count() == files.len();
    if literal != undated && is_same {
        return undated;
    }
    if literal != undated
        || numbered_checkpoint(&format!("{name}/")).or(numbered_checkpoint(name)).is_some()
    {
        job.notes.push(format!(
            "a training that does not write `{name}` fails: if its numbers can change, give --model a \
             pattern with `*`"
        ));
    }
    literal
}

/// Returns `path` as a pattern in which each name with a date or a time may have another.
pub(super) fn without_dates(run: &ObservedRun, job: &Job, path: &str) -> String {
    let names = prefixes(path).map(|prefix| {
        let name = escape(file_name(prefix));
        match numbered_name_globs(&name) {
            Some([widest, ..]) if has_timestamp(prefix) && !is_fixed(run, job, prefix) => widest,
            _ => name,
        }
    });
    Vec::from_iter(names).join("/")
}

/// Returns whether the command or the code has the name of `path`, so that it will not change.
fn is_fixed(run: &ObservedRun, job: &Job, path: &str) -> bool {
    is_in_command(job, path) || run.code_files.contains(path) || run.code_dirs.contains(path)
}

fn is_in_command(job: &Job, path: &str) -> bool {
    job.run.split(['/', ' ', '=', '\'', '"']).any(|word| word == file_name(path))
}

fn has_timestamp(path: &str) -> bool {
    file_name(path).bytes().filter(u8::is_ascii_digit).count() >= TIMESTAMP_DIGITS_MIN
}

/// Returns a pattern for `path` if its name has numbers: the widest that matches nothing in
/// `occupied`. A timestamp never recurs, so its pattern may also match those of earlier runs.
fn numbered_pattern(path: &str, occupied: &BTreeSet<&str>) -> Option<String> {
    let patterns = numbered_name_globs(&escape(path))?;
    let is_free = |pattern: &&String| {
        let matcher = OutputMatcher::new(pattern);
        *pattern != "*" && !occupied.iter().any(|it| matcher.covers(it))
    };
    patterns.iter().find(is_free).or(patterns.last().filter(|_| has_timestamp(path))).cloned()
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
            "each training starts without {}, and writes it anew. That is fine unless it first reads the \
             old one, as to resume; then declare that under `inputs:`",
            summarize(&overwritten)
        ));
    }
    // Hydra and Lightning leave a dated folder for each training, which no other one reads.
    let results = run.code_files.iter().filter(|it| is_model_file(it) || it.contains("/.hydra/"));
    let folders = results.filter_map(|file| prefixes(folder_of(file)).find(|it| has_timestamp(it)));
    let folders = BTreeSet::from_iter(folders.filter(|folder| !is_in_command(job, folder)));
    let (earlier, hidden): (Vec<&str>, Vec<&str>) =
        hidden.into_iter().partition(|file| prefixes(file).any(|it| folders.contains(it)));
    if !earlier.is_empty() {
        job.notes.push(format!(
            "training starts without {}, from earlier trainings",
            summarize(&earlier)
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
    let is_model = |it| MODEL_EXTENSIONS.contains(&it) || RARE_MODEL_EXTENSIONS.contains(&it);
    file_name(path).split('.').skip(1).any(is_model)
        && !folder_of(path).split('/').any(|it| matches!(it, "data" | "dataset" | "datasets"))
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
pub(super) fn prefixes(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(end, _)| &path[..end]).chain([path])
}
