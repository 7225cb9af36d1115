//! Asks which command trains the model.

use std::io::{BufRead, IsTerminal as _, Write};
use std::path::Path;

use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_init::Candidates;
use runyard_output::escape_controls;

/// Returns the command after `--`, or else the one that the user chooses on a terminal. `None`
/// leaves the choice to `init`.
pub(super) fn training_command(
    env: &CommandContext,
    root: &Path,
    arguments: &[String],
) -> Result<Option<String>> {
    if !arguments.is_empty() {
        return Ok(Some(runyard_init::command_from_arguments(arguments)));
    }

    match is_interactive(env).then(|| runyard_init::candidates(root)).flatten() {
        Some(candidates) => choose(&candidates, std::io::stdin().lock(), std::io::stderr()),
        None => Ok(None),
    }
}

/// Returns whether a user at a terminal can answer questions.
pub(super) fn is_interactive(env: &CommandContext) -> bool {
    let (flags, _) = env.flags_and_config();
    std::io::stdin().is_terminal()
        && env.printer.stderr_tty
        && !(flags.yes || flags.no_input || env.printer.is_structured_format())
}

fn choose(
    candidates: &Candidates,
    mut keyboard: impl BufRead,
    mut terminal: impl Write,
) -> Result<Option<String>> {
    let offered: Vec<&String> = candidates.automatic.iter().chain(&candidates.others).collect();
    let question = match (&candidates.automatic, offered.is_empty()) {
        (Some(_), _) => "Type a number or your own command [1]: ",
        (None, false) => "Type a number or your own command, or Enter to fill it in later: ",
        (None, true) => "Type it, or Enter to fill it in later: ",
    };

    // Write errors are ignored: without a prompt, no answer arrives.
    let _ = writeln!(terminal, "Which command trains your model?");
    for (index, command) in offered.iter().enumerate() {
        let _ = writeln!(terminal, "  {}  {}", index + 1, escape_controls(command));
    }
    loop {
        let _ = write!(terminal, "{question}").and_then(|()| terminal.flush());
        let answer = read_answer(&mut keyboard)?;
        let answer = answer.trim();
        match answer.parse::<usize>() {
            Ok(1) if candidates.automatic.is_some() => return Ok(None),
            Ok(number) if (1..=offered.len()).contains(&number) => {
                return Ok(Some(offered[number - 1].clone()));
            }
            Ok(number) => {
                let _ = writeln!(terminal, "There is no command {number}.");
            }
            Err(_) if ["y", "n", "q", "yes", "no"].contains(&answer) => {
                let _ = writeln!(terminal, "That is no command. Ctrl-C cancels.");
            }
            Err(_) => return Ok((!answer.is_empty()).then(|| answer.to_owned())),
        }
    }
}

/// Reads a line, and those that a `\` at its end continues it with.
fn read_answer(keyboard: &mut impl BufRead) -> Result<String> {
    let mut answer = String::new();
    loop {
        let bytes = keyboard.read_line(&mut answer).map_err(|error| {
            CliError::failed("failed to read the command from stdin").because(error)
        })?;
        if bytes == 0 {
            return Err(CliError::new(CliErrorKind::Cancelled, "cancelled; nothing was written")
                .help("name the command after `--`, or use --yes to let `init` detect it"));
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
    fn answer_is_a_number_a_command_or_the_default() {
        let candidates = Candidates { automatic: Some("a".into()), others: vec!["b".into()] };
        let answered = |typed: &str| choose(&candidates, typed.as_bytes(), Vec::new()).ok();

        assert_eq!(answered("\n"), Some(None));
        assert_eq!(answered("1\n"), Some(None));
        assert_eq!(answered("0\n3\ny\n2\n"), Some(Some("b".into())));
        assert_eq!(
            answered("python x.py \\\n --n 1\n"),
            Some(Some("python x.py \\\n --n 1".into()))
        );
        assert_eq!(answered(""), None, "the end of the input cancels");
    }
}
