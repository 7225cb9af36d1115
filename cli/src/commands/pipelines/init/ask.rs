//! Asks which command trains the model.

use std::io::{BufRead, IsTerminal as _, Write};

use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, Result};

const WHAT_TO_RUN: &str = "train once with `runyard run -- python train.py`, and `runyard init --from-run RUN` \
    writes the pipeline from what that run did; `runyard init -- COMMAND` writes a plain stage without running it";

/// Returns the command that the user types on a terminal.
///
/// # Errors
/// Says what to run instead, if there is no terminal or no answer.
pub(super) fn training_command(env: &CommandContext) -> Result<String> {
    if !is_interactive(env) {
        let problem =
            "`init` needs a run, a command or a dvc.yaml with stages; nothing was written";
        return Err(CliError::usage(problem).help(WHAT_TO_RUN));
    }
    ask(std::io::stdin().lock(), std::io::stderr())
}

/// Returns whether a user at a terminal can answer questions.
pub(super) fn is_interactive(env: &CommandContext) -> bool {
    let (flags, _) = env.flags_and_config();
    std::io::stdin().is_terminal()
        && env.printer.stderr_tty
        && !(flags.yes || flags.no_input || env.printer.is_structured_format())
}

fn ask(mut keyboard: impl BufRead, mut terminal: impl Write) -> Result<String> {
    // Write errors are ignored: without a prompt, no answer arrives.
    let question = "Which command trains your model? (Enter cancels) ";
    let _ = write!(terminal, "{question}").and_then(|()| terminal.flush());

    match read_answer(&mut keyboard)?.trim() {
        "" => Err(cancelled()),
        command => Ok(command.to_owned()),
    }
}

fn cancelled() -> CliError {
    CliError::new(CliErrorKind::Cancelled, "cancelled; nothing was written").help(WHAT_TO_RUN)
}

/// Reads a line, and those that a `\` at its end continues it with.
fn read_answer(keyboard: &mut impl BufRead) -> Result<String> {
    let mut answer = String::new();
    loop {
        let bytes = keyboard.read_line(&mut answer).map_err(|error| {
            CliError::failed("failed to read the command from stdin").because(error)
        })?;
        if bytes == 0 {
            return Err(cancelled());
        }
        if !answer.ends_with("\\\n") {
            return Ok(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_is_a_command_or_cancels() {
        let answered = |typed: &str| ask(typed.as_bytes(), Vec::new()).ok();

        assert_eq!(answered("python x.py \\\n --n 1\n"), Some("python x.py \\\n --n 1".into()));
        assert_eq!(answered("\n"), None);
        assert_eq!(answered(""), None, "the end of the input cancels");
    }
}
