//! The reason why no pipeline can be generated from a run and the user's options.

/// A refusal. Both texts may quote the user's text and file names, unescaped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitError {
    pub problem: String,
    pub remedy: String,
}

impl InitError {
    pub fn new(problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { problem: problem.into(), remedy: remedy.into() }
    }

    /// Wraps the reason why a command cannot be used, which already has its remedy.
    pub fn unusable_command(reason: String) -> Self {
        Self::new(format!("cannot use the command: {reason}"), "nothing was written")
    }
}
