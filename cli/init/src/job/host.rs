//! Removes from a command what applies only to the user's own host or Slurm cluster.

use std::collections::BTreeSet;
use std::ops::Range;

use super::program::start_of;
use super::slurm::SlurmRequest;
use super::{Job, parse, parse_code};
use crate::shell::{Edits, Word, assignment};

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

/// Returns `source` without comments, `srun`, the choice of GPUs, and the commands that enter an
/// environment or a checkout.
pub(super) fn remove_setup(
    source: &str,
    slurm: &mut SlurmRequest,
    job: &mut Job,
) -> Result<String, String> {
    let mut edits = Edits::default();
    for comment in parse_code(source)?.comments {
        let start = source[..comment.start].trim_end_matches([' ', '\t']).len();
        let is_whole_line = start == 0 || source[..start].ends_with('\n');
        let continues_command = source[..start].ends_with("\\\n");
        let has_line_end = is_whole_line && !continues_command && comment.end < source.len();
        // An escaped space before the comment belongs to the last word.
        let start = if source[..start].ends_with('\\') { comment.start } else { start };
        edits.replace(start..comment.end + usize::from(has_line_end), "");
    }
    let source = &edits.apply(source);

    let mut edits = Edits::default();
    for words in parse(source)? {
        let start = start_of(&words);
        let texts: Vec<&str> = words[start..].iter().map(|word| word.text.as_str()).collect();
        let span_from = |index: usize| words[index].span.start..words[words.len() - 1].span.end;
        let variables =
            if texts.first() == Some(&"export") { &words[start..] } else { &words[..start] };
        if let Some(index) = take_gpu_choice(variables, job) {
            let span = variables[index].span.clone();
            let is_alone = words.len() == 1 || words.len() == 2 && texts.first() == Some(&"export");
            match is_alone {
                true => remove_command(source, span_from(0), &mut edits),
                false => edits.replace(
                    span.start..span.end + usize::from(source[span.end..].starts_with(' ')),
                    "",
                ),
            }
        }

        let enters_environment = match texts.as_slice() {
            ["module" | "ml", ..]
            | ["conda" | "mamba" | "micromamba", "activate" | "deactivate", ..] => true,
            ["source" | ".", file, ..] => {
                ["activate", "bashrc", "profile", "conda.sh"].iter().any(|end| file.ends_with(end))
            }
            ["eval", code] => code.contains("shell") && code.contains("hook"),
            _ => false,
        };
        match texts.as_slice() {
            _ if enters_environment => {
                remove_command(source, span_from(start), &mut edits);
                job.add_note(format!(
                    "`{}` was left out: `python:` gives a stage its packages",
                    texts.join(" ")
                ));
            }
            ["cd", folder] if folder.starts_with(['/', '~', '$']) => {
                remove_command(source, span_from(start), &mut edits);
                if !folder.trim_end_matches(['}', '/']).ends_with("SLURM_SUBMIT_DIR") {
                    job.todos.push(format!(
                        "`cd {folder}` was left out, because a stage starts in its own copy of this directory: \
                         check the command's relative paths"
                    ));
                }
            }
            ["srun", ..] => {
                let program = slurm.read_srun(&words[start + 1..]).first();
                let program =
                    program.ok_or("`srun` starts no program: name one after its options")?;
                edits.replace(words[start].span.start..program.span.start, "");
            }
            _ => {}
        }
    }
    Ok(edits.apply(source))
}

/// Returns `source` without a final `&`, with which the stage would end before its program.
pub(super) fn run_in_foreground(source: &str, job: &mut Job) -> Result<String, String> {
    let mut operators = parse_code(source)?.background_operators;
    let last = operators.pop_if(|offset| source[*offset + 1..].trim().is_empty());
    if last.is_some() {
        job.add_note("the final `&` was left out: a stage ends when its command does".into());
    }
    if !operators.is_empty() {
        job.todos.push(
            "a command runs in the background, so the stage may end before it, or succeed although it failed: \
             remove the `&`, or check its result with `wait PID`"
                .into(),
        );
    }
    Ok(source[..last.unwrap_or(source.len())].to_owned())
}

/// Adds a gap for a choice of GPUs that could not be removed, such as one from a variable.
pub(super) fn report_remaining_gpu_choice(job: &mut Job) -> Result<(), String> {
    let commands = parse(&job.run)?;
    let mut words = commands.iter().filter(|words| words[0].text != "echo").flatten();
    if words.any(|word| word.text.contains("CUDA_VISIBLE_DEVICES=")) {
        job.todos.push(
            "the command sets `CUDA_VISIBLE_DEVICES`, so it may use GPUs that the stage was not given: remove \
             that, and set `gpu:`"
                .into(),
        );
    }
    Ok(())
}

/// Finds a `CUDA_VISIBLE_DEVICES=2,3`, which would override the GPUs that a stage is given, and
/// requests as many. Returns its index.
fn take_gpu_choice(variables: &[Word], job: &mut Job) -> Option<usize> {
    let (index, devices) = variables.iter().enumerate().find_map(|(index, word)| {
        let devices =
            word.text.strip_prefix("CUDA_VISIBLE_DEVICES=").filter(|_| word.is_literal)?;
        Some((index, devices))
    })?;

    let count = devices.split(',').filter(|device| !matches!(device.trim(), "" | "-1")).count();
    if job.resources.gpus.is_some() {
        job.todos.push(format!(
            "`CUDA_VISIBLE_DEVICES={devices}` and an earlier choice were left out, so their programs see the \
             same GPUs: if they run at once, give each a stage"
        ));
    }
    job.resources.gpus = job.resources.gpus.max(Some(count as u64));
    job.add_note(
        "`CUDA_VISIBLE_DEVICES` became `resources:`, since Runyard chooses the GPUs".into(),
    );
    Some(index)
}

/// Removes a command, or replaces it by `true` where the syntax needs one.
fn remove_command(source: &str, span: Range<usize>, edits: &mut Edits) {
    let (before, after) = (&source[..span.start], source[span.end..].trim_start_matches(' '));
    let starts_line = before.is_empty() || before.ends_with('\n');
    let is_nested = ["then", "else", "do", "{", "&&", "||", "\\"]
        .iter()
        .any(|end| before.trim_end().ends_with(end));

    match after.strip_prefix("&& ").or_else(|| after.strip_prefix('\n')) {
        Some(rest) if starts_line && !is_nested => {
            edits.replace(span.start..source.len() - rest.len(), "")
        }
        _ => edits.replace(span, "true"),
    }
}

/// Adds a gap for the variables that the command reads but does not set.
pub(super) fn report_unset_variables(job: &mut Job) -> Result<(), String> {
    let words: Vec<Word> = parse(&job.run)?.into_iter().flatten().collect();
    let is_set = |name: &str| {
        // A bare name may be the variable of `for` or `read`.
        let sets = |word: &Word| match assignment(&word.text) {
            Some((assigned, value)) => assigned == name && !value.contains(name),
            None => word.text == name,
        };
        name.starts_with("RUNYARD_")
            || STAGE_VARIABLES.contains(&name)
            || job.secrets.iter().any(|secret| secret == name)
            || words.iter().any(sets)
    };

    let unset: BTreeSet<String> = expansions(&words)
        .filter(|name| name.starts_with(char::is_alphabetic) && !is_set(name))
        .map(|name| format!("${name}"))
        .collect();
    if !unset.is_empty() {
        let names = Vec::from_iter(unset).join(", ");
        job.todos.push(format!(
            "a stage does not have {names}: set each under `env:` or `secrets:`, or replace it"
        ));
    }
    Ok(())
}

/// Adds a gap for the script's arguments, such as `$1`, that no `set --` provides.
pub(super) fn report_missing_arguments(job: &mut Job) -> Result<(), String> {
    let commands = parse(&job.run)?;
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
    Ok(())
}

/// Returns the name after each `$` that the shell expands, unless it has a default.
fn expansions(words: &[Word]) -> impl Iterator<Item = &str> {
    let uses =
        words.iter().filter(|word| !word.is_literal).flat_map(|word| word.text.split('$').skip(1));
    uses.filter_map(|text| {
        let text = text.trim_start_matches('{');
        let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
        let (name, rest) = text.split_at(if text.starts_with(['@', '*']) { 1 } else { end });
        (!rest.starts_with(":-")).then_some(name)
    })
}
