//! Recognizes a bash that catches a signal only in order to run its `EXIT` trap.
//!
//! With such a trap, bash catches every fatal signal, runs the trap and exits at once. It looks like
//! a process that handles the signal, but signalling it would end the stage while its program is
//! still saving.

use nix::sys::signal::Signal;

use super::signal_set_contains;

/// Returns whether a process is a `bash -c` with an `EXIT` trap, whose command sets no trap for
/// `signal`. `status` is the text of its `/proc/PID/status`.
pub(super) fn dies_of(pid: i32, status: &str, signal: Signal) -> bool {
    // No script traps the virtual timer's signal by itself, so catching it reveals an `EXIT` trap.
    if !signal_set_contains(status, "SigCgt:", Signal::SIGVTALRM) {
        return false;
    }

    let words = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let words = String::from_utf8_lossy(&words);
    let mut words = words.split('\0');
    let is_bash = words.next().is_some_and(|program| program.rsplit('/').next() == Some("bash"));
    let command = words.skip_while(|word| *word != "-c").nth(1);
    is_bash && command.is_some_and(|command| !traps(command, signal))
}

/// Returns whether a shell command may set a trap for `signal`. A trap's action can span lines, so
/// the signal's name counts anywhere after the first `trap`.
fn traps(command: &str, signal: Signal) -> bool {
    let is_separator = |c: char| c.is_whitespace() || ";&|()'\"".contains(c);
    let name = signal.as_str().trim_start_matches("SIG");
    let is_signal_name = |word: &str| word.to_ascii_uppercase().trim_start_matches("SIG") == name;
    let number = (signal as i32).to_string();
    let traps_by_number = |statement: &str| {
        statement.split(is_separator).skip_while(|word| *word != "trap").any(|word| word == number)
    };

    command.split(is_separator).skip_while(|word| *word != "trap").any(is_signal_name)
        || command.lines().any(traps_by_number)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use nix::unistd::Pid;

    use super::*;

    fn is_handled(traps: &str) -> bool {
        let mut bash = Command::new("bash");
        bash.args(["-eo", "pipefail", "-c", &format!("{traps}\necho; read -r line")]);
        let mut bash = bash.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("bash");
        bash.stdout.as_mut().expect("piped").read_exact(&mut [0]).expect("it is ready");
        let handled =
            super::super::handles_signal(Pid::from_raw(bash.id().cast_signed()), Signal::SIGUSR1);
        bash.wait().expect("it ends with its input");
        handled
    }

    #[test]
    fn exit_trap_of_bash_does_not_count_as_handling_a_signal() {
        assert!(!is_handled("trap 'echo bye' EXIT\n: --epochs 10"));
        for own in ["trap : USR1", "trap ':\n:' SIGUSR1", "trap : 10"] {
            assert!(is_handled(&format!("trap : EXIT; {own}")), "{own}");
        }
    }
}
