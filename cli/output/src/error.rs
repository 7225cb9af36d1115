//! An error printed once, and its exit code.

use runyard_errors::{CliError, CliErrorKind, ExitOutcome};

/// Prints an error on stderr: for people, or as JSON where JSON was asked for.
pub fn report(error: &CliError, json: bool) -> ExitOutcome {
    use std::io::Write as _;
    let exit = ExitOutcome::of(error.kind);
    if error.kind == CliErrorKind::OutputClosed {
        return exit;
    }
    let text = match json {
        true => format!("{}\n", error.to_json()),
        false => sanitised(&error.render()),
    };
    // Nobody is left to be told if stderr is closed.
    let _ = std::io::stderr().lock().write_all(text.as_bytes());
    exit
}

/// Messages may quote what others wrote.
fn sanitised(text: &str) -> String {
    text.lines().map(|line| format!("{}\n", super::plain(line))).collect()
}
