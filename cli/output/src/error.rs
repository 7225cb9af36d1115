//! Prints a command's error and determines the exit code.

use runyard_errors::{CliError, CliErrorKind, ExitOutcome};

/// Prints an error to stderr, as text or JSON, and returns its exit code.
pub fn report(error: &CliError, as_json: bool) -> ExitOutcome {
    use std::io::Write as _;

    let exit = ExitOutcome::of(error.kind);
    if error.kind == CliErrorKind::OutputClosed {
        return exit;
    }

    let text =
        if as_json { format!("{}\n", error.to_json()) } else { escape_error_text(&error.render()) };
    // If stderr is closed, there is nowhere to report the failure.
    let _ = std::io::stderr().lock().write_all(text.as_bytes());
    exit
}

/// Escapes control characters, because messages may quote untrusted text.
fn escape_error_text(text: &str) -> String {
    text.lines().map(|line| format!("{}\n", super::escape_controls(line))).collect()
}
