//! The names of what can start a run.

/// What can start a run, as expressions, summaries and searches name it.
#[derive(Debug, Clone, Copy)]
pub enum TriggerKind {
    Manual,
    Push,
    PullRequest,
    Schedule,
    Dataset,
    Model,
    Alarm,
}

impl TriggerKind {
    /// The name of each variant, in their order.
    pub const NAMES: &[&str] =
        &["manual", "push", "pull_request", "schedule", "dataset", "model", "alarm"];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }
}
