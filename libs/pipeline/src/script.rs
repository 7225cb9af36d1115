//! Analyses the shell code of `run:` without running it: whether appended arguments reach its
//! program, whether it can hide a failure, and which files it runs.

mod appended_args;
mod commands;
mod lexer;
mod programs;

pub(crate) use appended_args::args_obstacle;
pub use commands::{CommandWord, ShellCode};
pub(crate) use programs::invoked_files;
pub use programs::{InvokedFile, InvokedKind};

use self::lexer::{ShellToken, TokenKind, tokenize};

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

/// Returns whether a shell without `-e` and `pipefail` may exit with 0 although a program of the script
/// failed. It cannot if the script is one chain of `&&`, apart from lines that only export variables.
pub fn can_hide_failure(script: &str) -> bool {
    let Ok(tokens) = tokenize(script) else { return true };
    let is_operator = |token: &ShellToken| matches!(token.kind, TokenKind::Operator(_));
    if tokens.iter().any(|token| is_operator(token) && !token.is_operator(&["&&", "\n"])) {
        return true;
    }

    let runs_nothing = |line: &[ShellToken]| {
        line.first().is_none_or(|it| it.kind == TokenKind::Comment || it.is_keyword(&["export"]))
            && !line.iter().any(is_operator)
    };
    let lines = tokens.split(|token| token.is_operator(&["\n"]));
    lines.skip_while(|line| runs_nothing(line)).skip(1).any(|line| !line.is_empty())
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_chain_of_programs_shows_every_failure() {
        for script in ["train 'a | b' 2>&1 >log\n", "cd a && train", "export A=\"$PWD\"\ntrain"] {
            assert!(!can_hide_failure(script), "{script}");
        }
        for script in [
            "train | tee log",
            "train; echo done",
            "train\necho done",
            "train\nexport A=1",
            "export A=1 && train\necho done",
            "train || true",
            "train &",
            "train 'unclosed",
        ] {
            assert!(can_hide_failure(script), "{script}");
        }
    }
}
