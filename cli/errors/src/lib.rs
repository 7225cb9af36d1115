//! The error type of the command line.
//!
//! A [`CliError`] has a [`CliErrorKind`], a message, a chain of causes and an optional hint. The
//! kind determines the exit code. gRPC statuses and transport errors convert into it with `?`.

mod status;
mod transport;

use std::error::Error as StdError;
use std::fmt;

pub use runyard_transport::refusal::RefusalKind;

/// The category of an error. Each has its own exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CliErrorKind {
    /// The command or the run did not succeed.
    Failed,
    /// The run was cancelled, or the user declined a prompt.
    Cancelled,
    /// Invalid usage or an invalid pipeline.
    Usage,
    /// Not logged in, or a role is missing.
    Auth,
    /// The requested object does not exist.
    NotFound,
    /// The object already exists, or a precondition does not hold.
    Conflict,
    /// A gate rejected the candidate.
    GateRejected,
    /// A wait ended before its condition was met.
    Pending,
    /// A gate was inconclusive.
    GateInconclusive,
    /// No coordinator responded.
    Unreachable,
    /// A bug in Runyard.
    Internal,
    /// Interrupted by Ctrl-C.
    Interrupted,
    /// The reader closed the output pipe. This is not a failure.
    OutputClosed,
}

impl CliErrorKind {
    /// Returns the name used in JSON output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Usage => "usage",
            Self::Auth => "auth",
            Self::NotFound => "not_found",
            Self::Conflict => "conflict",
            Self::GateRejected => "gate_rejected",
            Self::Pending => "pending",
            Self::GateInconclusive => "gate_inconclusive",
            Self::Unreachable => "unreachable",
            Self::Internal => "internal",
            Self::Interrupted => "interrupted",
            Self::OutputClosed => "output_closed",
        }
    }

    /// Returns the exit code. The codes are documented and never change.
    pub const fn code(self) -> u8 {
        match self {
            Self::OutputClosed => 0,
            Self::Failed => 1,
            Self::Cancelled => 2,
            Self::Usage => 3,
            Self::Auth => 4,
            Self::NotFound => 5,
            Self::Conflict => 6,
            Self::GateRejected => 7,
            Self::Pending => 8,
            Self::GateInconclusive => 9,
            Self::Unreachable => 69,
            Self::Internal => 70,
            Self::Interrupted => 130,
        }
    }
}

/// A user-facing error, shown once with its causes and a hint.
#[derive(Debug)]
pub struct CliError {
    pub kind: CliErrorKind,
    /// Set if a command may handle this error otherwise than by printing it.
    pub cause: Option<ErrorCause>,
    message: String,
    help: Option<String>,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

/// The causes of errors that commands tell apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorCause {
    Refused(RefusalKind),
    /// The coordinator does not know the request.
    Unsupported,
    /// A file that the pipeline names does not exist.
    MissingFile,
}

impl ErrorCause {
    const fn name(self) -> &'static str {
        match self {
            Self::Refused(kind) => kind.as_str(),
            Self::Unsupported => "unsupported",
            Self::MissingFile => "missing_file",
        }
    }
}

/// The result type of every command.
pub type Result<T, E = CliError> = std::result::Result<T, E>;

/// The exit code of a command that completed. It reflects the subject of the command, such as a run
/// or a gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExitOutcome(pub u8);

impl ExitOutcome {
    /// Success.
    pub const OK: Self = Self(0);

    /// Returns the outcome with the exit code of `kind`.
    pub const fn of(kind: CliErrorKind) -> Self {
        Self(kind.code())
    }
}

impl CliError {
    /// Creates an error. `message` should be one sentence that names the object concerned.
    pub fn new(kind: CliErrorKind, message: impl Into<String>) -> Self {
        Self { kind, cause: None, message: message.into(), help: None, source: None }
    }

    pub fn is_refusal(&self, kind: RefusalKind) -> bool {
        self.cause == Some(ErrorCause::Refused(kind))
    }

    pub fn with_cause(self, cause: ErrorCause) -> Self {
        Self { cause: Some(cause), ..self }
    }

    /// Creates a `Usage` error.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(CliErrorKind::Usage, message)
    }

    /// Creates a `NotFound` error.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(CliErrorKind::NotFound, message)
    }

    /// Creates a `Failed` error.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(CliErrorKind::Failed, message)
    }

    /// Adds a hint on how to fix the error.
    pub fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    /// Adds the cause.
    pub fn because(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Returns the message, without causes.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Replaces the message.
    pub fn with_message(mut self, message: impl Into<String>) -> Self {
        self.message = message.into();
        self
    }

    /// Returns the messages of the causes, without duplicates.
    fn causes(&self) -> Vec<String> {
        let mut text_so_far = self.message.clone();
        let mut messages = Vec::new();
        let mut cause = self.source();
        while let Some(error) = cause {
            // A status displays all its fields, in debug form.
            let message = match error.downcast_ref::<tonic::Status>() {
                Some(status) => status.message().to_owned(),
                None => error.to_string(),
            };
            // Wrapper errors often repeat their source's message.
            if !text_so_far.contains(&message) {
                text_so_far.push_str(&message);
                messages.push(message);
            }
            cause = error.source();
        }
        messages
    }

    /// Formats the message and its causes as one line.
    pub fn to_single_line(&self) -> String {
        let messages = std::iter::once(self.message.clone()).chain(self.causes());
        messages.collect::<Vec<_>>().join(": ")
    }

    /// Returns the machine-readable form: `{"error": {kind, reason_kind, code, message, causes, help}}`.
    pub fn to_json(&self) -> serde_json::Value {
        serde_json::json!({ "error": {
            "kind": self.kind.name(),
            "reason_kind": self.cause.map_or("", ErrorCause::name),
            "code": self.kind.code(),
            "message": self.message,
            "causes": self.causes(),
            "help": self.help,
        }})
    }

    /// Formats the error for a terminal: the message, each distinct cause, then the hint.
    pub fn render(&self) -> String {
        let mut text = format!("error: {}\n", self.message);
        for cause in self.causes() {
            text.push_str(&format!("  because: {}\n", cause.replace('\n', "\n           ")));
        }
        if let Some(help) = &self.help {
            text.push_str(&format!("  help: {}\n", help.replace('\n', "\n        ")));
        }
        text
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl StdError for CliError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.as_ref().map(|source| &**source as &(dyn StdError + 'static))
    }
}

impl From<runyard_proto::JsonError> for CliError {
    fn from(error: runyard_proto::JsonError) -> Self {
        Self::new(CliErrorKind::Internal, "failed to serialize a message as JSON").because(error)
    }
}

/// Converts any error, such as an I/O error, into a `CliError` with a kind and a message.
pub trait ErrorContext<T> {
    /// Wraps the error. `message` should name the operation and its object.
    fn context(self, kind: CliErrorKind, message: impl FnOnce() -> String) -> Result<T>;
}

impl<T, E: Into<Box<dyn StdError + Send + Sync>>> ErrorContext<T> for std::result::Result<T, E> {
    fn context(self, kind: CliErrorKind, message: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|error| CliError::new(kind, message()).because(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_are_those_of_the_manual() {
        use CliErrorKind::*;
        let codes = [
            (Failed, 1),
            (Cancelled, 2),
            (Usage, 3),
            (Auth, 4),
            (NotFound, 5),
            (Conflict, 6),
            (GateRejected, 7),
            (Pending, 8),
            (GateInconclusive, 9),
            (Unreachable, 69),
            (Internal, 70),
            (Interrupted, 130),
        ];
        for (kind, code) in codes {
            assert_eq!(kind.code(), code, "{kind:?}");
        }
    }

    #[test]
    fn error_renders_each_cause_once_and_help_last() {
        let io = std::io::Error::other("disk on fire");
        let text = CliError::failed("cannot write `a.yaml`")
            .because(CliError::failed("cannot write `a.yaml`").because(io))
            .help("move it away")
            .render();
        assert_eq!(
            text,
            "error: cannot write `a.yaml`\n  because: disk on fire\n  help: move it away\n"
        );
    }
}
