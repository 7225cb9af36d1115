//! The part of the state that serves triggered runs.

use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync, VectorSync};
use runyard_pipeline_model::{Notify, SecretName};
use runyard_types::{DeploymentName, ModelName, Name, ProjectName, RunName};
use serde::{Deserialize, Serialize};

use super::{GroupName, OutboxItem, OutboxKey, Repository, RepositoryRef};

/// Repositories, concurrency groups and the outbox. Empty before state version 4.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct CiState {
    pub repositories: RedBlackTreeMapSync<RepositoryRef, Arc<Repository>>,
    /// The unfinished runs of each concurrency group, oldest first.
    #[serde(rename = "groups")]
    pub concurrency_groups: RedBlackTreeMapSync<(ProjectName, GroupName), VectorSync<RunName>>,
    pub outbox: RedBlackTreeMapSync<OutboxKey, Arc<OutboxItem>>,
    /// The highest revision given to an outbox item.
    pub(crate) outbox_revision: u64,
    /// Secrets that a `notify:` block has used. They stay reserved until they are removed.
    pub(crate) notify_secrets: RedBlackTreeSetSync<(ProjectName, SecretName)>,
    /// The webhooks of the run that last deployed each deployment. A rollback may come long after
    /// that run was archived.
    pub rollback_webhooks: RedBlackTreeMapSync<(ProjectName, DeploymentName), Vec<Notify>>,
    /// Likewise, those of the run that last promoted each model. Empty before state version 6.
    #[serde(default, skip_serializing_if = "crate::compact_types::is_default")]
    pub(crate) model_webhooks: RedBlackTreeMapSync<(ProjectName, ModelName), Vec<Notify>>,
}

/// Why a run has not started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunHold<'a> {
    /// A fork's commit has not been approved.
    Approval,
    /// An earlier run of a concurrency group has not finished.
    Behind { group: &'a GroupName, run: &'a RunName },
}

/// Why stages may not name a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretReservation<'a> {
    /// It is a credential of this repository.
    Repository(&'a Name),
    /// It is the URL or the signing key of a `notify:` webhook.
    Notify,
}
