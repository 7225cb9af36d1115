//! Finds the paths that a command reads besides the values of the training's own arguments. Data at
//! such a path must become an input too, or a program that scans it would find nothing and succeed.

use super::arguments::NamedValue;
use super::{Job, Program};
use crate::paths::{is_plain_relative, normalize};
use crate::repository::{ScriptFinder, is_within};
use crate::role::{is_output_name, is_output_path_name};

/// Adds the paths that the programs other than `training` name, and the directories of all wildcards.
pub(super) fn collect(
    programs: &[Program<'_>],
    training: &Program<'_>,
    finder: &ScriptFinder<'_>,
    job: &mut Job,
) {
    if job.changes_directory {
        return;
    }

    // A local copy of what an earlier program writes is stale, and no input.
    let mut written: Vec<String> = Vec::new();
    for program in programs.iter().filter(|program| !program.is_housekeeping()) {
        let is_training = std::ptr::eq(program, training);
        let mut outputs = Vec::new();
        for (index, word) in program.arguments.iter().enumerate() {
            let named = NamedValue::at(program.arguments, index);
            let flag = named.as_ref().map_or("", |named| named.flag.trim_start_matches('-'));
            let value = named.as_ref().map_or(word.text.as_str(), |named| named.value);
            if flag.eq_ignore_ascii_case("o") || is_output_path_name(flag) {
                outputs.push(normalize(value));
            }

            let is_written = written.contains(&normalize(value));
            if !(is_output_name(flag) || is_written || is_training && word.is_literal) {
                // Tools such as `df` and `sed` take absolute paths, or patterns like them, that are no data.
                let is_script = is_training || program.script.is_some();
                let path = fixed_part(value).filter(|path| is_script || is_plain_relative(path));
                job.values.extend(path.map(str::to_owned));
            }
        }
        written.append(&mut outputs);

        let path = program.script.as_deref().filter(|_| !is_training);
        let script = path.and_then(|path| finder.read_script(path, &program.script_arguments));
        let Some(script) = script else { continue };
        let is_read = |path: &&str| !script.writes.iter().any(|write| is_within(write, path));
        let paths = script.literals.iter().filter_map(|text| fixed_part(text));
        let paths = paths.filter(|path| is_plain_relative(path));
        job.script.literals.extend(paths.filter(is_read).map(str::to_owned));
    }
}

/// Returns a path, or its directory before the first wildcard or variable.
fn fixed_part(text: &str) -> Option<&str> {
    let path = match text.split_once(['*', '?', '[', '{', '$']) {
        Some((start, _)) => start.rsplit_once('/')?.0,
        None => text,
    };
    let inside = path.trim_start_matches("../").trim_start_matches('/');
    is_plain_relative(inside).then_some(path)
}
