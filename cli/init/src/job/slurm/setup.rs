//! Removes from a batch script what applies only to its Slurm cluster.

use std::ops::Range;

use super::SlurmRequest;
use crate::job::{Job, parse, program_index};
use crate::shell::{self, Edits};

/// Returns `source` without comments, `srun`, and the commands that enter an environment or a checkout.
pub(super) fn remove_setup(
    source: &str,
    slurm: &mut SlurmRequest,
    job: &mut Job,
) -> Result<String, String> {
    let mut edits = Edits::default();
    for comment in shell::parse(source)?.comments {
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
        let start = program_index(&words);
        let texts: Vec<&str> = words[start..].iter().map(|word| word.text.as_str()).collect();
        let span_from = |index: usize| words[index].span.start..words[words.len() - 1].span.end;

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
