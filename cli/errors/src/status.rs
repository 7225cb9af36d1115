//! Converts gRPC statuses into user-facing errors.

use std::error::Error as StdError;

use super::{CliError, CliErrorKind};
use crate::{ErrorCause, RefusalKind};

impl From<tonic::Status> for CliError {
    fn from(status: tonic::Status) -> Self {
        use tonic::Code;

        let message = match status.message() {
            "" => status.code().description().to_owned(),
            text => text.to_owned(),
        };
        let unreachable_error = |help: &str| {
            Self::new(CliErrorKind::Unreachable, "no coordinator responded").help(help.to_owned())
        };

        let error = match status.code() {
            Code::Ok => Self::new(CliErrorKind::Internal, "received a response without a message"),
            Code::Unauthenticated => Self::new(CliErrorKind::Auth, message)
                .help("log in with `runyard login HOST:PORT --pin SHA256`, or set RUNYARD_TOKEN"),
            Code::PermissionDenied => Self::new(CliErrorKind::Auth, message)
                .help("check your identity with `runyard whoami`; an admin can grant roles"),
            Code::NotFound => Self::not_found(message),
            Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => {
                Self::new(CliErrorKind::Conflict, message)
            }
            Code::InvalidArgument | Code::OutOfRange => Self::usage(message),
            // A status without a source came from a coordinator. Connection failures have a source.
            Code::Unavailable if StdError::source(&status).is_none() => {
                Self::new(CliErrorKind::Unreachable, message)
                    .help("check the coordinators with `runyard cluster status`")
            }
            Code::Unavailable => {
                return unreachable_error(
                    "is the coordinator running? Check with `runyard doctor`",
                )
                .because(status);
            }
            Code::DeadlineExceeded => {
                return unreachable_error(
                    "the request timed out; check the connection with `runyard doctor`",
                )
                .because(status);
            }
            Code::Cancelled => Self::new(CliErrorKind::Interrupted, message),
            Code::ResourceExhausted => Self::failed(message),
            Code::Unimplemented => Self::failed("the coordinator does not support this request")
                .help("it may be older than this client; compare versions with `runyard version`"),
            Code::Unknown if StdError::source(&status).is_some() => {
                return unreachable_error("check the connection with `runyard doctor`")
                    .because(status);
            }
            Code::Internal | Code::DataLoss | Code::Unknown => {
                Self::new(CliErrorKind::Internal, message)
            }
        };

        let error = Self { cause: cause_of(&status), ..error };
        match StdError::source(&status) {
            Some(_) => error.because(status),
            None => error,
        }
    }
}

fn cause_of(status: &tonic::Status) -> Option<ErrorCause> {
    match status.code() {
        tonic::Code::Unimplemented => Some(ErrorCause::Unsupported),
        _ => RefusalKind::of(status).map(ErrorCause::Refused),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f13_unavailable_response_is_distinguished_from_connection_failure() {
        use tonic::Status;
        let unavailable = CliError::from(Status::unavailable("no majority: 1 of 3"));
        assert_eq!(
            (unavailable.kind, unavailable.message()),
            (CliErrorKind::Unreachable, "no majority: 1 of 3")
        );
        let broken = std::io::Error::other("refused");
        let broken = Status::from_error(Box::new(tonic::ConnectError(Box::new(broken))));
        assert_eq!(broken.code(), tonic::Code::Unavailable);
        assert_eq!(CliError::from(broken).to_single_line(), "no coordinator responded: refused");
    }

    #[test]
    fn grpc_status_codes_map_to_cli_error_kinds() {
        use tonic::{Code, Status};
        let kind = |code| CliError::from(Status::new(code, "x")).kind;
        assert_eq!(kind(Code::Unauthenticated), CliErrorKind::Auth);
        assert_eq!(kind(Code::PermissionDenied), CliErrorKind::Auth);
        assert_eq!(kind(Code::NotFound), CliErrorKind::NotFound);
        assert_eq!(kind(Code::FailedPrecondition), CliErrorKind::Conflict);
        assert_eq!(kind(Code::AlreadyExists), CliErrorKind::Conflict);
        assert_eq!(kind(Code::InvalidArgument), CliErrorKind::Usage);
        assert_eq!(kind(Code::Unavailable), CliErrorKind::Unreachable);
        assert_eq!(kind(Code::DeadlineExceeded), CliErrorKind::Unreachable);
        assert_eq!(kind(Code::Internal), CliErrorKind::Internal);
        assert_eq!(kind(Code::ResourceExhausted), CliErrorKind::Failed);
    }
}
