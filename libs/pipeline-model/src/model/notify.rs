//! The `notify:` block: webhooks that report what happened to a run or its model.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::SecretName;

/// A webhook and the events that are sent to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notify {
    /// The secret that holds the URL.
    pub url: SecretName,
    pub format: NotifyFormat,
    /// The events that are sent.
    pub on: BTreeSet<NotifyOn>,
}

impl Notify {
    /// Returns the secrets that this webhook uses. No stage may name them.
    pub fn secrets(&self) -> impl Iterator<Item = &SecretName> {
        let key = match &self.format {
            NotifyFormat::Slack => None,
            NotifyFormat::Json { signing_key } => Some(signing_key),
        };
        std::iter::once(&self.url).chain(key)
    }
}

/// The body of a notification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NotifyFormat {
    /// A message for an incoming webhook of Slack, or of a service that accepts the same.
    Slack,
    /// A JSON event, signed with the key in this secret.
    Json { signing_key: SecretName },
}

/// An event that can be sent to a webhook.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NotifyOn {
    RunFailed,
    GateWaiting,
    GateRejected,
    ModelPromoted,
    RolledBack,
    /// A deployment's monitoring found the serving revision worse, and no earlier revision is still
    /// running to roll back to.
    Alarm,
    /// A stage or a rollout step waits for an approval.
    ApprovalWaiting,
}

impl NotifyOn {
    /// All events. A webhook without `events:` gets these.
    pub const ALL: [Self; 7] = [
        Self::RunFailed,
        Self::GateWaiting,
        Self::GateRejected,
        Self::ModelPromoted,
        Self::RolledBack,
        Self::Alarm,
        Self::ApprovalWaiting,
    ];

    /// Returns the name used in pipeline files and in notifications.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::RunFailed => "run-failed",
            Self::GateWaiting => "gate-waiting",
            Self::GateRejected => "gate-rejected",
            Self::ModelPromoted => "model-promoted",
            Self::RolledBack => "rolled-back",
            Self::Alarm => "alarm",
            Self::ApprovalWaiting => "approval-waiting",
        }
    }
}
