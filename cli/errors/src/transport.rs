//! Converts connection and credential errors of `runyard-transport` into user-facing errors.

use runyard_transport::DialError;

use super::{CliError, CliErrorKind};

impl From<runyard_transport::contexts::ContextError> for CliError {
    fn from(error: runyard_transport::contexts::ContextError) -> Self {
        use runyard_transport::contexts::ContextError as E;
        let kind = match &error {
            E::Unknown { .. } => CliErrorKind::NotFound,
            E::File(_) | E::Token { .. } => CliErrorKind::Auth,
            _ => CliErrorKind::Usage,
        };
        let message = error.to_string();
        Self::new(kind, message).because(error)
    }
}

impl From<DialError> for CliError {
    fn from(error: DialError) -> Self {
        let (message, (kind, help)) = (error.to_string(), remedy(&error));
        Self::new(kind, message).help(help).because(error)
    }
}

fn remedy(error: &DialError) -> (CliErrorKind, &'static str) {
    match error {
        DialError::NoAddress | DialError::Address { .. } => {
            (CliErrorKind::Usage, "write HOST:PORT, e.g. trainer.example.org:7443")
        }
        DialError::OtherGroup { .. } | DialError::Certificate { .. } => (
            CliErrorKind::Auth,
            "the coordinator is not the one that you logged in to; if it was set up anew, or the group has another authority since, log in again with `runyard login`",
        ),
        DialError::Clock { .. } => (
            CliErrorKind::Auth,
            "one of the two clocks is wrong: compare `date -u` here and there. A minute after its clock is right, a coordinator has a certificate that is",
        ),
        // An error from a coordinator that responded is more informative than any number of
        // unreachable ones.
        DialError::All { errors } => {
            let told =
                errors.iter().map(remedy).find(|(kind, _)| *kind != CliErrorKind::Unreachable);
            told.unwrap_or(UNREACHABLE)
        }
        _ => UNREACHABLE,
    }
}

const UNREACHABLE: (CliErrorKind, &str) =
    (CliErrorKind::Unreachable, "is a coordinator running there? `runyard doctor` checks the way");
