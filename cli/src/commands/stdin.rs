//! What comes by stdin: names for `-`, and what nobody else is to see.

use std::io::Read;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::termios::{LocalFlags, SetArg, SpecialCharacterIndices, tcgetattr, tcsetattr};
use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, ErrorContext, Result};

/// The most that is read from stdin, in bytes.
const BYTES_MAX: u64 = 1 << 20;

/// Names as given; `-` stands for those on stdin, separated by white space.
pub(crate) fn names(given: &[String]) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for name in given {
        if name == "-" {
            names.extend(text()?.split_whitespace().map(str::to_owned));
        } else {
            names.push(name.clone());
        }
    }
    Ok(names)
}

/// One name; `-` reads it from stdin.
pub(crate) fn name(given: &str) -> Result<String> {
    let mut names = names(std::slice::from_ref(&given.to_owned()))?;
    match (names.pop(), names.is_empty()) {
        (Some(name), true) => Ok(name),
        (None, _) => Err(CliError::usage("stdin has no name")),
        (Some(_), false) => Err(CliError::usage("stdin has several names; this verb takes one")),
    }
}

/// All of stdin.
pub(crate) fn text() -> Result<String> {
    let mut text = String::new();
    std::io::stdin()
        .lock()
        .take(BYTES_MAX)
        .read_to_string(&mut text)
        .context(CliErrorKind::Failed, || "cannot read stdin".into())?;
    Ok(text)
}

/// What Ctrl-C sends.
const INTERRUPT: u8 = 3;
/// The longest line that a terminal takes; the rest of a longer one is lost.
const LINE_BYTES_MAX: usize = 4_095;

/// Asks for `what` at the terminal: a line that is not shown.
pub(crate) fn hidden(env: &CommandContext, what: &str) -> Result<String> {
    env.may_ask(what)?;
    let input = std::io::stdin();
    let failed = || format!("cannot keep the terminal from showing {what}");
    let before = tcgetattr(&input).context(CliErrorKind::Failed, failed)?;
    let mut hidden = before.clone();
    // Ctrl-C ends the line instead of this program, which has to put the terminal back.
    hidden.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
    hidden.control_chars[SpecialCharacterIndices::VEOL as usize] = INTERRUPT;
    tcsetattr(&input, SetArg::TCSADRAIN, &hidden).context(CliErrorKind::Failed, failed)?;
    env.printer.warn(&format!("Paste {what} (it is not shown), then Enter:"));
    let mut line = vec![0; 2 * LINE_BYTES_MAX];
    let read = input.lock().read(&mut line);
    // What is pasted comes at once.
    let mut more = [PollFd::new(std::os::fd::AsFd::as_fd(&input), PollFlags::POLLIN)];
    let is_cut = poll(&mut more, PollTimeout::from(50_u8)).is_ok_and(|ready| ready > 0);
    tcsetattr(&input, SetArg::TCSAFLUSH, &before).context(CliErrorKind::Failed, failed)?;
    line.truncate(read.context(CliErrorKind::Failed, || format!("cannot read {what}"))?);
    if line.ends_with(&[INTERRUPT]) {
        return Err(CliError::new(CliErrorKind::Cancelled, "declined"));
    }
    if is_cut || line.len() > LINE_BYTES_MAX {
        return Err(CliError::usage(format!("{what} is more than a terminal takes as one line"))
            .help("put it into a file, and give that by `< FILE`"));
    }
    String::from_utf8(line).map_err(|_| CliError::usage(format!("{what} is no text")))
}
