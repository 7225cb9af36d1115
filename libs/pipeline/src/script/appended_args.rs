//! Decides whether arguments that are appended to a script reach its program.

use std::ops::Range;

use super::is_shell;
use super::lexer::{ShellToken, ShellWord, TokenKind, tokenize};

/// Commands that only prepare for the program, and cannot be what the arguments are meant for.
const SETUP_COMMANDS: &[&str] = &["cd", "export", "mkdir", "set", "ulimit", "umask", "unset"];
/// Words that start a compound command, after whose end no argument is allowed.
const COMPOUND_KEYWORDS: &[&str] = &["{", "[[", "case", "for", "function", "if", "until", "while"];

/// The part of a script that keeps appended arguments from its program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ArgsObstacle {
    /// The part's name in messages, such as "a trailing comment".
    pub(crate) description: &'static str,
    /// The byte range in the script.
    pub(crate) span: Range<usize>,
}

/// Returns `None` if the script ends in its only program, which then receives appended arguments.
/// Comments and setup commands such as `cd` may precede the program, and it may have redirections.
pub(crate) fn args_obstacle(script: &str) -> Option<ArgsObstacle> {
    let script = script.trim_end();
    let tokens = match tokenize(script) {
        Ok(tokens) => tokens,
        Err(error) => {
            return Some(ArgsObstacle {
                description: error.description,
                span: error.offset..script.len(),
            });
        }
    };

    let end_of_code = tokens.iter().rposition(|token| !is_comment_or_newline(token)).unwrap_or(0);
    // The words of the current command, from its program on.
    let mut command: Vec<&ShellWord> = Vec::new();
    let mut runs_substitution = false;
    for (index, token) in tokens.iter().enumerate() {
        let is_last = index + 1 == tokens.len();
        let description = match &token.kind {
            _ if command.is_empty() && token.is_keyword(COMPOUND_KEYWORDS) => "a compound command",
            TokenKind::Word(word) => {
                runs_substitution |= word.has_command_substitution;
                if !(command.is_empty() && word.is_assignment()) {
                    command.push(word);
                }
                continue;
            }
            TokenKind::Comment if is_last => "a trailing comment",
            TokenKind::Comment | TokenKind::Redirection => continue,
            TokenKind::HereDocument => "a here-document",
            TokenKind::Operator("|" | "|&") => "a pipe",
            TokenKind::Operator("&") => "a background command",
            TokenKind::Operator("(" | ")") => "a compound command",
            TokenKind::Operator(_) if is_last => "a trailing operator",
            TokenKind::Operator("&&" | ";" | "\n") if !runs_substitution && is_setup(&command) => {
                command.clear();
                continue;
            }
            // Only comments follow, and the last of them is reported.
            TokenKind::Operator(_) if index >= end_of_code => continue,
            TokenKind::Operator(_) => "several commands",
        };
        return Some(ArgsObstacle { description, span: token.span.clone() });
    }

    let description = match command.as_slice() {
        words if is_setup(words) => "no program at its end",
        words if drops_arguments(words) => "a nested `-c` script that does not pass on \"$@\"",
        _ => return None,
    };
    Some(ArgsObstacle { description, span: tokens.last().map_or(0..0, |token| token.span.clone()) })
}

fn is_comment_or_newline(token: &ShellToken) -> bool {
    token.kind == TokenKind::Comment || token.is_operator(&["\n"])
}

fn is_setup(command: &[&ShellWord]) -> bool {
    match command {
        [] => true,
        [program, file] if matches!(program.text.as_str(), "." | "source") => {
            file.text.ends_with("/activate")
        }
        [program, ..] => SETUP_COMMANDS.contains(&program.text.as_str()),
    }
}

/// Detects `sh -c SCRIPT`, whose further arguments become `$0` and `$@`. They arrive only if the
/// command already has a word for `$0` and the script reads `$@`.
fn drops_arguments(command: &[&ShellWord]) -> bool {
    let Some(shell_index) = command.iter().position(|word| is_shell(&word.text)) else {
        return false;
    };

    let mut words = command[shell_index + 1..].iter().map(|word| word.text.as_str());
    let mut has_script = false;
    while let Some(word) = words.next() {
        if !word.starts_with('-') {
            let reads_arguments =
                ["$@", "${@", "$*"].iter().any(|expansion| word.contains(expansion));
            return has_script && !(reads_arguments && words.next().is_some());
        }
        if !word.starts_with("--") {
            has_script |= word.contains('c');
            if word.ends_with('o') {
                // Skip the option's name, as in `-o pipefail`.
                words.next();
            }
        }
    }
    has_script
}
