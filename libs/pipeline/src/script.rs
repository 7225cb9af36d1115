//! Analyses the shell code of `run:` without running it: whether appended arguments reach its
//! program, which failures it ignores, and which files it runs.

mod appended_args;
mod ignored_failures;
mod lexer;
mod programs;

pub(crate) use appended_args::args_obstacle;
pub(crate) use ignored_failures::ignored_failures;
pub(crate) use programs::invoked_files;
pub use programs::{InvokedFile, InvokedKind};

use self::lexer::{TokenKind, tokenize};

/// Shells with POSIX syntax for words, quotes and variables.
const SHELLS: &[&str] = &["sh", "bash", "dash", "ash", "ksh", "mksh", "zsh"];

/// Returns the interpreter and arguments in the script's `#!` line, if it starts with one.
pub(crate) fn shebang(script: &str) -> Option<&str> {
    script.lines().next()?.strip_prefix("#!").map(str::trim)
}

/// Returns the file name of the program in an interpreter line, looking past `env`.
pub(crate) fn interpreter_name(line: &str) -> &str {
    let mut words = line.split_whitespace();
    match file_name(words.next().unwrap_or("")) {
        "env" => words.find(|word| !word.starts_with('-') && !word.contains('=')),
        name => Some(name),
    }
    .map_or("env", file_name)
}

/// Returns whether `program`, a name or a path, is a POSIX shell.
pub(crate) fn is_shell(program: &str) -> bool {
    SHELLS.contains(&file_name(program))
}

/// Returns the script's words without their quotes. Comments and here-documents are omitted.
pub(crate) fn words(script: &str) -> Vec<String> {
    let tokens = tokenize(script).unwrap_or_default().into_iter();
    tokens
        .filter_map(|token| match token.kind {
            TokenKind::Word(word) => Some(word.text),
            _ => None,
        })
        .collect()
}

/// Returns the files that the script passes to `source`, as written. Commands inside quotes and
/// substitutions are not examined.
pub fn sourced_files(script: &str) -> Vec<String> {
    const BEFORE_COMMAND: &[&str] =
        &["if", "then", "elif", "else", "while", "until", "do", "!", "{"];
    let tokens = tokenize(script).unwrap_or_default();
    let commands = tokens.split(|token| matches!(token.kind, TokenKind::Operator(_)));
    let files = commands.filter_map(|command| {
        let tokens = command.iter().skip_while(|token| token.is_keyword(BEFORE_COMMAND));
        let mut words = tokens.filter_map(|token| token.word()).skip_while(|it| it.is_assignment());
        let is_source = words.next()?.text == "source";
        is_source.then(|| words.next().map(|word| word.text.clone()).unwrap_or_default())
    });
    files.collect()
}

/// Returns whether the script contains a pipe outside quotes and substitutions.
pub(crate) fn has_pipe(script: &str) -> bool {
    tokenize(script).unwrap_or_default().iter().any(|token| token.is_operator(&["|", "|&"]))
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
