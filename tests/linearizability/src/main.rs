//! Command-line tool that reads a history and reports whether it is linearizable.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use runyard_linearizability::{CheckLimits, History};

const USAGE: &str = "usage: runyard-linearizability [--seconds N] [--memory MIB] HISTORY
Says `valid` (exit status 0), `invalid` with the operations that have no order (1), or `timed out` (3).";

#[expect(clippy::print_stdout, clippy::print_stderr, reason = "this is a command line tool")]
fn main() -> ExitCode {
    let Some((path, limits)) = arguments() else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let history = match History::read(&path) {
        Ok(history) => history,
        Err(error) => {
            eprint!("{}: {error}", path.display());
            let mut cause = std::error::Error::source(&error);
            while let Some(error) = cause {
                eprint!(": {error}");
                cause = error.source();
            }
            eprintln!();
            return ExitCode::from(2);
        }
    };
    let report = history.check(limits);
    print!("{report}");
    match (report.invalid.is_empty(), report.timed_out.is_empty()) {
        (false, _) => ExitCode::from(1),
        (true, false) => ExitCode::from(3),
        (true, true) => ExitCode::SUCCESS,
    }
}

fn arguments() -> Option<(PathBuf, CheckLimits)> {
    let (mut path, mut limits) = (None, CheckLimits::default());
    let mut arguments = std::env::args_os().skip(1);
    while let Some(argument) = arguments.next() {
        let mut number = || arguments.next()?.to_str()?.parse::<u32>().ok();
        match argument.to_str() {
            Some("--seconds") => limits.time = Duration::from_secs(number()?.into()),
            Some("--memory") => limits.memory_bytes = (number()? as usize).checked_mul(1 << 20)?,
            Some(option) if option.starts_with('-') => return None,
            _ if path.is_some() => return None,
            _ => path = Some(PathBuf::from(argument)),
        }
    }
    Some((path?, limits))
}
