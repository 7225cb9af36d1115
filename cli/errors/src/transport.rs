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
        let (kind, help) = kind_and_help(&error);
        Self::new(kind, error.to_string()).help(help).because(error)
    }
}

fn kind_and_help(error: &DialError) -> (CliErrorKind, &'static str) {
    match error {
        DialError::NoAddress | DialError::Address { .. } => {
            (CliErrorKind::Usage, "use HOST:PORT, e.g. trainer.example.org:7443")
        }
        DialError::WrongCluster { .. } | DialError::Certificate { .. } => (
            CliErrorKind::Auth,
            "this is not the coordinator that you logged in to; if it was reinitialized or the cluster's CA \
             has changed, log in again with `runyard login`",
        ),
        DialError::Clock { .. } => (
            CliErrorKind::Auth,
            "the clock on this host or the coordinator is wrong: compare `date -u` on both. A coordinator \
             has a valid certificate a minute after its clock is corrected",
        ),
        // An error from a coordinator that responded is more informative than any number of
        // unreachable ones.
        DialError::AllFailed { errors } => {
            let from_responder = errors
                .iter()
                .map(kind_and_help)
                .find(|(kind, _)| *kind != CliErrorKind::Unreachable);
            from_responder.unwrap_or(UNREACHABLE)
        }
        _ => UNREACHABLE,
    }
}

const UNREACHABLE: (CliErrorKind, &str) = (
    CliErrorKind::Unreachable,
    "is a coordinator running at that address? Check the connection with `runyard doctor`",
);
