//! Converts connection and credential errors of `runyard-transport` into user-facing errors.

use runyard_transport::DialError;

use super::{Error, Kind};

impl From<runyard_transport::contexts::ContextError> for Error {
    fn from(error: runyard_transport::contexts::ContextError) -> Self {
        use runyard_transport::contexts::ContextError as E;
        let kind = match &error {
            E::Unknown { .. } => Kind::NotFound,
            E::File(_) | E::Token { .. } => Kind::Auth,
            _ => Kind::Usage,
        };
        let message = error.to_string();
        Self::new(kind, message).because(error)
    }
}

impl From<DialError> for Error {
    fn from(error: DialError) -> Self {
        let (message, (kind, help)) = (error.to_string(), remedy(&error));
        Self::new(kind, message).help(help).because(error)
    }
}

fn remedy(error: &DialError) -> (Kind, &'static str) {
    match error {
        DialError::NoAddress | DialError::Address { .. } => {
            (Kind::Usage, "write HOST:PORT, e.g. trainer.example.org:7443")
        }
        DialError::OtherGroup { .. } | DialError::Certificate { .. } => (
            Kind::Auth,
            "the coordinator is not the one that you logged in to; if it was set up anew, or the group has another authority since, log in again with `runyard login`",
        ),
        DialError::Clock { .. } => (
            Kind::Auth,
            "one of the two clocks is wrong: compare `date -u` here and there. A minute after its clock is right, a coordinator has a certificate that is",
        ),
        // One that answers says more than all that don't.
        DialError::All { errors } => {
            let told = errors.iter().map(remedy).find(|(kind, _)| *kind != Kind::Unreachable);
            told.unwrap_or(UNREACHABLE)
        }
        _ => UNREACHABLE,
    }
}

const UNREACHABLE: (Kind, &str) =
    (Kind::Unreachable, "is a coordinator running there? `runyard doctor` checks the way");
