//! Reads from stdin: names given as `-`, and secrets typed without echo.

use std::io::Read;

use nix::sys::select::{FdSet, select};
use nix::sys::termios::{LocalFlags, SetArg, SpecialCharacterIndices, tcgetattr, tcsetattr};
use nix::sys::time::TimeVal;
use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, ErrorContext, Result};

/// Maximum number of bytes read from stdin.
const BYTES_MAX: u64 = 1 << 20;

/// Returns the given names, replacing `-` with the whitespace-separated names on stdin.
pub(crate) fn expand_dashes(args: &[String]) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for name in args {
        if name == "-" {
            names.extend(text()?.split_whitespace().map(str::to_owned));
        } else {
            names.push(name.clone());
        }
    }
    Ok(names)
}

/// Returns a single name, reading it from stdin if it is `-`.
pub(crate) fn expand_dash(arg: &str) -> Result<String> {
    let mut names = expand_dashes(std::slice::from_ref(&arg.to_owned()))?;
    match (names.pop(), names.is_empty()) {
        (Some(name), true) => Ok(name),
        (None, _) => Err(CliError::usage("expected a name on stdin")),
        (Some(_), false) => {
            Err(CliError::usage("stdin contains several names, but this command takes only one"))
        }
    }
}

/// Reads stdin as text. Fails if it is longer than `BYTES_MAX`.
pub(crate) fn text() -> Result<String> {
    read_text(std::io::stdin().lock())
}

fn read_text(input: impl Read) -> Result<String> {
    let error_message = || "failed to read stdin".to_owned();
    // Check the length before decoding, because the limit may fall inside a character.
    let mut bytes = Vec::new();
    input
        .take(BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .context(CliErrorKind::Failed, error_message)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(CliError::usage(format!("stdin exceeds the limit of {} MiB", BYTES_MAX >> 20)));
    }
    String::from_utf8(bytes).context(CliErrorKind::Failed, error_message)
}

/// The byte that Ctrl-C sends.
const CTRL_C: u8 = 3;
/// Maximum line length that a terminal accepts. It discards the rest of a longer line.
const LINE_BYTES_MAX: usize = if cfg!(target_os = "linux") { 4_095 } else { 1_023 };

/// Prompts for `subject` on the terminal and reads one line without echo.
pub(crate) fn prompt_hidden(env: &CommandContext, subject: &str) -> Result<String> {
    env.check_prompt_allowed(subject)?;

    let input = std::io::stdin();
    let error_message = || format!("failed to set terminal echo for reading {subject}");
    let original = tcgetattr(&input).context(CliErrorKind::Failed, error_message)?;
    let mut no_echo = original.clone();
    // Make Ctrl-C end the line rather than kill the process, so that the terminal settings are
    // restored.
    no_echo.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
    no_echo.control_chars[SpecialCharacterIndices::VEOL as usize] = CTRL_C;
    tcsetattr(&input, SetArg::TCSADRAIN, &no_echo).context(CliErrorKind::Failed, error_message)?;

    env.printer.warn(&format!("Paste {subject} (input is hidden), then press Enter:"));
    let mut line = vec![0; 2 * LINE_BYTES_MAX];
    let read = input.lock().read(&mut line);
    // Pasted text arrives all at once, so further pending input means that it had several lines.
    // On macOS, `poll` does not work with terminals.
    let mut readable = FdSet::new();
    readable.insert(std::os::fd::AsFd::as_fd(&input));
    let ready = select(None, &mut readable, None, None, &mut TimeVal::new(0, 50_000));
    let has_more_lines = ready.is_ok_and(|count| count > 0);
    tcsetattr(&input, SetArg::TCSAFLUSH, &original).context(CliErrorKind::Failed, error_message)?;

    line.truncate(read.context(CliErrorKind::Failed, || format!("failed to read {subject}"))?);
    if line.ends_with(&[CTRL_C]) {
        return Err(CliError::new(CliErrorKind::Cancelled, "declined"));
    }
    if has_more_lines || line.len() > LINE_BYTES_MAX {
        return Err(CliError::usage(format!(
            "{subject} does not fit on one line of terminal input"
        ))
        .help("save it to a file and pass it with `< FILE`"));
    }
    String::from_utf8(line).map_err(|_| CliError::usage(format!("{subject} is not valid UTF-8")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_over_the_limit_is_rejected_not_truncated() {
        let full = "a".repeat(1 << 20);
        assert_eq!(read_text(full.as_bytes()).expect("is within the limit").len(), full.len());
        // With `é`, reading stops in the middle of a character.
        for extra in ["a", "é"] {
            let input = format!("{full}{extra}");
            let error = read_text(input.as_bytes()).map(drop).expect_err("is too long");
            assert_eq!(error.kind, CliErrorKind::Usage);
            assert_eq!(error.message(), "stdin exceeds the limit of 1 MiB");
        }
    }
}
