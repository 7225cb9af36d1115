//! Reports what a command expects from the user's own shell or host.

use std::collections::BTreeSet;

use runyard_pipeline::CommandWord;

use super::Job;
use crate::shell::{self, assignment};

/// Variables that a stage has, or may lack without harm.
const STAGE_VARIABLES: &[&str] = &[
    "HOME",
    "PATH",
    "PWD",
    "PYTHONPATH",
    "LD_LIBRARY_PATH",
    "RANDOM",
    "SECONDS",
    "CUDA_VISIBLE_DEVICES",
];

/// Adds a gap for each part of the job's command that would work differently in a stage.
pub(super) fn report_dependencies(job: &mut Job) -> Result<(), String> {
    let code = shell::parse(&job.run)?;
    if code.has_background_command {
        job.todos.push(
            "a command runs in the background, so the stage may end before it, or succeed although it failed: \
             remove the `&`, or check its result with `wait PID`"
                .into(),
        );
    }

    let mut words = code.commands.iter().filter(|words| words[0].text != "echo").flatten();
    if words.any(|word| word.text.contains("CUDA_VISIBLE_DEVICES=")) {
        job.todos.push(
            "the command sets `CUDA_VISIBLE_DEVICES`, so it may use GPUs that the stage was not given: remove \
             that, and set `gpu:`"
                .into(),
        );
    }

    report_unset_variables(&code.commands.concat(), job);
    report_missing_arguments(&code.commands, job);
    Ok(())
}

/// Adds a gap for the variables that the command reads but does not set.
fn report_unset_variables(words: &[CommandWord], job: &mut Job) {
    let is_set = |name: &str| {
        // A bare name may be the variable of `for` or `read`.
        let sets = |word: &CommandWord| match assignment(&word.text) {
            Some((assigned, value)) => assigned == name && !value.contains(name),
            None => word.text == name,
        };
        name.starts_with("RUNYARD_")
            || STAGE_VARIABLES.contains(&name)
            || job.secrets.iter().any(|secret| secret == name)
            || words.iter().any(sets)
    };

    let unset: BTreeSet<String> = expansions(words)
        .filter(|name| name.starts_with(char::is_alphabetic) && !is_set(name))
        .map(|name| format!("${name}"))
        .collect();
    if !unset.is_empty() {
        let names = Vec::from_iter(unset).join(", ");
        job.todos.push(format!(
            "a stage does not have {names}: set each under `env:` or `secrets:`, or replace it"
        ));
    }
}

/// Adds a gap for the script's arguments, such as `$1`, that no `set --` provides.
fn report_missing_arguments(commands: &[Vec<CommandWord>], job: &mut Job) {
    let counts = commands.iter().filter_map(|words| match words.as_slice() {
        [set, dashes, given @ ..] if set.text == "set" && dashes.text == "--" => Some(given.len()),
        _ => None,
    });
    let count = counts.max().unwrap_or(0);

    let words = commands.concat();
    let is_missing = |name: &&str| match *name {
        "@" | "*" => count == 0,
        name => {
            name.chars().next().and_then(|c| c.to_digit(10)).is_some_and(|n| n as usize > count)
        }
    };
    let missing: BTreeSet<String> =
        expansions(&words).filter(is_missing).map(|name| format!("${name}")).collect();
    if !missing.is_empty() {
        let names = Vec::from_iter(missing).join(", ");
        job.todos.push(format!(
            "a stage gets no arguments for {names}: replace each by a value or a parameter"
        ));
    }
}

/// Returns the name after each `$` that the shell expands, unless it has a default.
fn expansions(words: &[CommandWord]) -> impl Iterator<Item = &str> {
    let uses =
        words.iter().filter(|word| !word.is_literal).flat_map(|word| word.text.split('$').skip(1));
    uses.filter_map(|text| {
        let text = text.trim_start_matches('{');
        let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
        let (name, rest) = text.split_at(if text.starts_with(['@', '*']) { 1 } else { end });
        (!rest.starts_with(":-")).then_some(name)
    })
}
