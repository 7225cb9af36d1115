//! A repository or webhook that receives items: its queue, and what ends a backoff early.

use std::mem::{Discriminant, discriminant};

use runyard_pipeline::SecretName;
use runyard_state::State;
use runyard_state::entity::{OutboxItem, OutboxKey, OutboxMessage, RepositoryRef};
use runyard_types::{Digest, ProjectName, encode};

use super::queue::{Delivery, DeliveryOutcome, DeliveryQueue};
use super::rechecks::Rechecks;
use crate::context::CiContext;
use crate::repositories::problem::Problem;

/// Identifies a [`Destination`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DestinationId {
    Repository(RepositoryRef),
    /// A webhook, by the secret that holds its URL.
    Webhook(ProjectName, SecretName),
}

impl DestinationId {
    /// Returns where an item goes. `None` if its key and message do not match.
    pub(super) fn for_item(key: &OutboxKey, item: &OutboxItem) -> Option<Self> {
        match (key, &item.message) {
            (
                OutboxKey::Notification { project, .. },
                OutboxMessage::Notification { target, .. },
            ) => Some(Self::Webhook(project.clone(), target.url.clone())),
            _ => key.repository().cloned().map(Self::Repository),
        }
    }

    /// Returns a digest that changes with the destination's settings and secrets.
    fn config_digest(&self, state: &State) -> Digest {
        let secret_version = |project: &ProjectName, name: &SecretName| {
            let secret = state.secrets.get(&(project.clone(), name.clone()));
            secret.map(|secret| (secret.revision, secret.set_at))
        };
        Digest::of(&match self {
            Self::Webhook(project, url) => encode(&secret_version(project, url)),
            Self::Repository(key) => encode(&state.ci.repositories.get(key).map(|repository| {
                let secrets = repository
                    .settings
                    .credentials()
                    .map(|name| secret_version(&repository.project, name));
                (repository.added_at, &repository.settings, secrets.collect::<Vec<_>>())
            })),
        })
    }
}

impl std::fmt::Display for DestinationId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Repository((project, name)) => write!(f, "repository {project}/{name}"),
            Self::Webhook(project, secret) => write!(f, "webhook {project}/{secret}"),
        }
    }
}

/// The delivery state of one destination. It sends one item at a time.
#[derive(Debug)]
pub(super) struct Destination {
    id: DestinationId,
    pub(super) queue: DeliveryQueue,
    rechecks: Rechecks,
    is_sending: bool,
    config_digest: Option<Digest>,
    /// How many polls of the repository had been requested at the last call of `start_delivery`.
    polls_requested: u64,
    /// The problem that was last logged and shown.
    problem: Option<Problem>,
    /// The kind of item that the problem made the destination refuse. The problem is shown until
    /// another item of that kind is delivered.
    refused_kind: Option<Discriminant<OutboxKey>>,
}

impl Destination {
    pub(super) fn new(id: DestinationId) -> Self {
        Self {
            id,
            queue: DeliveryQueue::default(),
            rechecks: Rechecks::default(),
            is_sending: false,
            config_digest: None,
            polls_requested: 0,
            problem: None,
            refused_kind: None,
        }
    }

    /// Returns whether the destination has to be kept. A repository without items is, because its
    /// queue remembers what was sent.
    pub(super) fn is_needed(&self, state: &State) -> bool {
        let is_connected = match &self.id {
            DestinationId::Repository(key) => state.ci.repositories.contains_key(key),
            DestinationId::Webhook(..) => false,
        };
        is_connected || self.is_sending || !self.queue.is_empty()
    }

    /// Returns the item or recheck to send now. The caller must pass its outcome to
    /// [`Self::finish_delivery`].
    pub(super) fn start_delivery(
        &mut self,
        ctx: &CiContext,
        state: &State,
        now_ms: u64,
    ) -> Option<Delivery> {
        if self.is_sending {
            return None;
        }

        let item = self.next_item(ctx, state, now_ms);
        let delivery = item.or_else(|| self.next_recheck(ctx, state, now_ms))?;
        self.is_sending = true;
        Some(delivery)
    }

    fn next_item(&mut self, ctx: &CiContext, state: &State, now_ms: u64) -> Option<Delivery> {
        if self.queue.is_empty() {
            return None;
        }

        let config_digest = Some(self.id.config_digest(state));
        if std::mem::replace(&mut self.config_digest, config_digest) != config_digest {
            self.queue.reset();
        }
        if let DestinationId::Repository(key) = &self.id {
            let requested = ctx.repositories.status(key).polls_requested;
            if std::mem::replace(&mut self.polls_requested, requested) != requested {
                self.queue.retry_now();
            }
        }

        let expired = self.queue.expire(runyard_support::wall_ms());
        if expired > 0 {
            tracing::warn!(destination = %self.id, expired, "dropped expired outbox items");
        }

        self.queue.next(now_ms)
    }

    fn next_recheck(&mut self, ctx: &CiContext, state: &State, now_ms: u64) -> Option<Delivery> {
        let DestinationId::Repository(key) = &self.id else { return None };
        let repository = state.ci.repositories.get(key)?;
        if self.queue.is_paused(now_ms) {
            return None;
        }

        let polled_ms = ctx.repositories.status(key).polled_ms;
        std::iter::from_fn(|| self.rechecks.next(key, repository, polled_ms))
            .find(|recheck| !self.queue.is_waiting(&recheck.key))
    }

    /// Records the outcome of a delivery, and logs and shows a new problem.
    pub(super) fn finish_delivery(
        &mut self,
        ctx: &CiContext,
        delivery: &Delivery,
        outcome: DeliveryOutcome,
        now_ms: u64,
    ) {
        self.is_sending = false;
        self.queue.record(delivery, &outcome, now_ms);
        let had_failed_recheck = self.rechecks.is_failing();
        if let Some(number) = delivery.rechecked_pull {
            self.rechecks.record(number, &outcome);
        }

        let destination = &self.id;
        let kind = discriminant(&delivery.key);
        match outcome {
            DeliveryOutcome::NotReady => return,
            DeliveryOutcome::Unchanged if !had_failed_recheck => return,
            DeliveryOutcome::Sent(_) | DeliveryOutcome::Unchanged => {
                if self.queue.is_retrying()
                    || self.rechecks.is_failing()
                    || self.refused_kind.is_some_and(|refused| refused != kind)
                {
                    return;
                }
                if self.problem.take().is_some() {
                    tracing::info!(%destination, "outbox delivery recovered");
                }
                self.refused_kind = None;
            }
            DeliveryOutcome::Failed { problem, .. } => {
                if self.problem.as_ref() != Some(&problem) {
                    let Problem { error, remedy, .. } = &problem;
                    tracing::warn!(%destination, error, remedy, "outbox delivery failed; retrying");
                }
                self.problem = Some(problem);
                self.refused_kind = None;
            }
            DeliveryOutcome::Refused(problem) => {
                let Problem { error, remedy, .. } = &problem;
                tracing::warn!(%destination, error, remedy, "dropped a refused outbox item");
                self.problem = Some(problem);
                self.refused_kind = Some(kind);
            }
        }

        if let DestinationId::Repository(key) = destination
            && ctx.replicated.local_view().state.ci.repositories.contains_key(key)
        {
            ctx.repositories.set_delivery_problem(key, self.problem.clone());
        }
    }
}
